#!/bin/sh
# Installs the packages that the tests use, exactly as package-lock.json pins them, into
# node_modules beside this script. It does nothing if they are there.
set -eu

cd "$(dirname "$0")"
want=$(cat package.json package-lock.json schema.prisma | cksum)
[ "$want" = "$(cat node_modules/installed 2>/dev/null)" ] && exit

echo "Installing the packages for the tests of the JavaScript client into $PWD/node_modules" >&2
npm ci --ignore-scripts --loglevel=error >&2
# Only migrations need the schema engine. Naming one keeps Prisma from downloading it.
CHECKPOINT_DISABLE=1 PRISMA_SCHEMA_ENGINE_BINARY=/bin/false node_modules/.bin/prisma generate --no-hints >&2
echo "$want" >node_modules/installed
