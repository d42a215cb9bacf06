#!/usr/bin/env bash
# Records the SQL with which a release installs its fence and protects the tables of install_migration_test.go:
#
#	record.sh RELEASE PATH_OF_ITS_FENCELOCK
#
# The tests of the migration begin with these files, so they need neither Git's history nor an old binary. A recording never changes.
set -euo pipefail
cd "$(dirname "$0")"
release=$1 fencelock=$2

free_inserts=--free-inserts
[[ $release != 19a61f08 ]] || free_inserts= # all its inserts are free

for dialect in postgresql mysql sqlite; do
	sql() { "$fencelock" sql "$dialect" --output json "$@"; }
	grants=()
	[[ $dialect != postgresql ]] || grants=(--grant released_app --grant-bypass released_admin)

	{
		sql "${grants[@]}"
		sql --protect accounts --guard accounts/ --column id --only balance
		sql --protect profiles --guard accounts/ --column id
		sql --protect cards --guard accounts/ --column account
		sql --protect sessions --guard sessions/ --column id --free-deletes $free_inserts
		sql --protect settings --guard settings
	} | jq --slurp 'map(.statements) | (.[0] | length) as $n | {install: .[0], protect: [.[1:][][$n:][]]}' |
		gzip -9n >"$release-$dialect.json.gz"
done
