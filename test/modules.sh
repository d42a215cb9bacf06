#!/bin/sh
# Prints the directories of the Go modules below the main one, except for those that only pin a tool.
cd "$(dirname "$0")/.." || exit
find ./*/ \( -name '.?*' -o -name node_modules -o -name tools \) -prune -o -name go.mod -exec dirname {} \; | sort
