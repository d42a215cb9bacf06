#!/usr/bin/env bash
# Setting a password for a passwordless user reports success. README.md explains why.

# shellcheck source=/dev/null
. "$(dirname "$0")/cluster.sh"

ctl 1 user add root:secret; ctl 1 user add a --no-password
echo secret | ctl 1 user passwd a --interactive=false  # Password updated
ctl 1 auth enable; ctl 1 --user a:secret get k         # password was given for no password user
