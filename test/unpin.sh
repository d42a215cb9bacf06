#!/usr/bin/env bash
# Copies the checkout, and moves the pins in the copy to the newest releases of the libraries that users combine with
# fencelock. "test/run.sh unpinned" runs its tests there.
#
#	unpin.sh DIRECTORY
set -euo pipefail
cd "$(dirname "$0")/.."
git ls-files -z --cached --others --exclude-standard |
	tar --null --files-from - --ignore-failed-read -c | tar -x -C "$1"
cd "$1"
git init --quiet # to show the changes at the end
git add --all

go get github.com/go-sql-driver/mysql github.com/jackc/pgx/v5 github.com/redis/go-redis/v9 github.com/redis/rueidis \
	modernc.org/sqlite

(
	cd client/python/tests
	python3 -m venv .venv
	.venv/bin/pip install --quiet --disable-pip-version-check --only-binary :all: --no-compile \
		--requirement requirements.in
	.venv/bin/pip freeze --all --exclude pip >requirements.txt
)

# For "*", npm takes the newest release that supports this Node.js. An alias names an old release on purpose.
(
	cd client/js/test
	rm package-lock.json
	sed -i -E 's/^(    "[^"]+": )"[0-9][^"]*"/\1"*"/' package.json
	sed -i 's/"prisma": "\*"/"prisma": "7"/' package.json # version 8 is the command of another ORM
	sed -nE 's/^    "([^"]+)": "[*7]".*/\1/p' package.json |
		xargs npm install --package-lock-only --save-dev --loglevel=error # pins each package again
)

# Spring Boot chooses most of Java's libraries. Each of its two lines, like ShedLock, stays within its major version.
mvn --batch-mode --quiet --file client/java versions:update-properties \
	-DincludeProperties=spring-boot.version,spring-boot4.version,shedlock.version \
	-DallowMajorUpdates=false -Dmaven.version.ignore='.*-.*' -DgenerateBackupPoms=false

echo "These releases are newer than the pins:"
git --no-pager diff --unified=0 go.mod '*/requirements.txt' '*/package.json' '*/pom.xml' | grep '^+[^+]' || true
