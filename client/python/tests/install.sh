#!/bin/sh
# Installs the packages that the tests use, exactly as requirements.txt pins them, into .venv beside this script.
# It does nothing if they are there.
set -eu

here=$(cd "$(dirname "$0")" && pwd)
venv=$here/.venv

want=$(python3 -VV && echo "$venv" && cat "$here/requirements.txt")
[ "$want" = "$(cat "$venv/installed" 2>/dev/null)" ] && exit

echo "Installing the packages for the tests of the Python client into $venv" >&2
python3 -m venv --clear "$venv"
# Wheels need no compiler, and run no code when they are installed. Python compiles the few modules that the tests import.
"$venv/bin/python" -m pip install --quiet --disable-pip-version-check --only-binary :all: --no-deps --no-compile \
	--requirement "$here/requirements.txt"
echo "$want" >"$venv/installed"
