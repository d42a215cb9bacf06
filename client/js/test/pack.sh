#!/bin/sh
# Packs the client as for a release, and installs the result into ../node_modules. That is where the
# tests find "fencelock": they have a package.json of their own, so they do not see the sources.
set -eu

cd "$(dirname "$0")/.."
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

package=$(npm pack --loglevel=error --pack-destination "$work")
npm install --loglevel=error --offline --no-save --no-audit --prefix "$work" "$work/$package" >/dev/null

# Another run may be using an equal one.
diff -r "$work/node_modules/fencelock" node_modules/fencelock >/dev/null 2>&1 && exit
rm -rf node_modules
mkdir node_modules
mv "$work/node_modules/fencelock" node_modules
