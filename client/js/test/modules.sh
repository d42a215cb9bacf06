#!/bin/sh
# Unpacks Debian's packages of the drivers and of TypeScript into ../node_modules, for the tests.
# They cannot always be installed: they depend on Debian's own Node.js, but work with any.
set -eu

cd "$(dirname "$0")/.."
[ ! -e node_modules ] || exit 0
target=$PWD/node_modules
work=$(mktemp -d)
trap 'rm -rf "$work" "$target.$$"' EXIT
cd "$work"

download() {
	# Only Debian's build of Node.js comes with @types/node.
	debian=$(apt-cache madison nodejs | awk '/dfsg/ { print $3; exit }')
	apt-get -qq -o APT::Sandbox::User="$(id -un)" download "nodejs=$debian" node-undici node-typescript \
		node-pg node-split2 node-xtend node-sqlite3 node-mysql node-bignumber node-readable-stream \
		node-safe-buffer node-inherits node-string-decoder node-util-deprecate node-core-util-is
}
download || { apt-get -qq update && download; }
for package in *.deb; do dpkg -x "$package" .; done
mv usr/lib/*/nodejs/sqlite3 usr/share/nodejs

# The addon uses only Node-API, which every Node.js has, but is linked to Debian's libnode. Name a
# library that is always there instead, and load the addon without node-pre-gyp.
cd usr/share/nodejs/sqlite3/lib
perl -0777 -pe 's/libnode\.so\.\d+/pack("a" . length($&), "libc.so.6")/e' binding/napi-v6-*/node_sqlite3.node >addon.node
echo 'module.exports = require("./addon.node")' >sqlite3-binding.js

# Several tests may get here at once, and only the first rename succeeds.
mv "$work/usr/share/nodejs" "$target.$$"
mv -T "$target.$$" "$target" 2>/dev/null || [ -e "$target" ]
