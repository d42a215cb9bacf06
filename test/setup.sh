#!/usr/bin/env bash
# Makes this machine ready for tests, and says first what that installs:
#
#	setup.sh [--check | --all | --release] [what is about to run, and how long it takes]
#
# Without a flag it prepares "make test", which needs only databases. --check is for "make check",
# --all for these and "make test-all", and --release for everything.
# Root on a Debian machine gets what is missing installed, unless that would upgrade or remove
# a package. Anyone else is told what will be done without. In CI (CI=true) upgrades are
# allowed, and doing without is an error.
set -euo pipefail

# command:Debian packages:what the tests want it for
# A command with a slash is a path and may hold wildcards.
needs=(
	"/usr/lib/postgresql/*/bin/postgres:postgresql:fences in PostgreSQL"
	"/usr/sbin/mariadbd:mariadb-server-core:fences in MariaDB"
	"mariadb:mariadb-client-core:the installation in MariaDB"
	"redis-server:redis-server:fences in Redis"
)
spin="spin:spin gcc libc6-dev:models of the protocol"
level=
if [[ ${1:-} == --* ]]; then
	level=$1
	shift
fi
if [[ $level == --check ]]; then
	needs=("$spin")
fi
if [[ $level == --release ]]; then
	needs+=(
		"strace:strace:disks that fail or lie"
		"etcd:etcd-server:the comparison with other locks"
		"/usr/share/java/zookeeper.jar:zookeeper:the comparison with other locks"
	)
fi

# Any engine that answers will do. The command "docker" alone proves nothing, since it is only a client.
engine_answers() { timeout 10 docker version >/dev/null 2>&1; }
engine_runs() { grep -qs '^[0-9]* (dockerd) [^Z]' /proc/[0-9]*/stat; }

engine=false
if [[ $level == --all || $level == --release ]]; then
	if ! engine_answers; then
		needs+=("dockerd:docker.io:containers")
		[[ $(id -u) != 0 ]] || engine=true
	fi
	needs+=(
		"$spin"
		"haproxy:haproxy:a proxy that repeats requests"
		"/usr/sbin/nginx:nginx-light:events through a proxy that buffers"
		"promtool:prometheus:the alert rules"
		"gcc:gcc libc6-dev:the race detector"
		"curl:curl:the commands of docs/operations.md and docs/http.md"
		"jq:jq:the commands of docs/http.md"
		"docker-compose:docker-compose:containers"
		"busybox:busybox-static:containers"
		"systemd-analyze:systemd:the systemd unit"
		"ip:iproute2:networks that are cut"
		"/usr/sbin/nft:nftables:packets that are lost or reset"
		"/usr/sbin/mkfs.ext4:e2fsprogs:power cuts"
		"/usr/sbin/losetup:mount:power cuts"
		"chromium:chromium fonts-liberation:the console in a browser"
		"/usr/bin/python3:python3:the Python client"
		"/usr/lib/python3/dist-packages/psycopg2:python3-psycopg2:the Python client's fence in PostgreSQL"
		"/usr/lib/python3/dist-packages/psycopg:python3-psycopg:the Python client's fence in PostgreSQL"
		"/usr/lib/python3/dist-packages/pymysql:python3-pymysql:the Python client's fence in MariaDB"
		"/usr/lib/python3/dist-packages/MySQLdb:python3-mysqldb:the Python client's fence in MariaDB"
		"/usr/lib/python3/dist-packages/psycopg_pool:python3-psycopg-pool:connections that the Python client refuses"
		"/usr/lib/python3/dist-packages/aiosqlite:python3-aiosqlite:connections that the Python client refuses"
		"/usr/lib/python3/dist-packages/asyncpg:python3-asyncpg:the Python client's fence in asyncio"
		"/usr/lib/python3/dist-packages/django:python3-django:the Python client's fence in Django"
		"/usr/lib/python3/dist-packages/sqlalchemy:python3-sqlalchemy:the Python client's fence in SQLAlchemy"
		"/usr/lib/python3/dist-packages/alembic:python3-alembic:the Python recipe for Alembic"
		"/usr/lib/python3/dist-packages/fastapi:python3-fastapi:the Python recipe for FastAPI"
		"/usr/lib/python3/dist-packages/httpx:python3-httpx:the Python recipe for FastAPI"
		"/usr/lib/python3/dist-packages/flask_sqlalchemy:python3-flask-sqlalchemy:the Python recipe for Flask"
		"/usr/lib/python3/dist-packages/wrapt:python3-wrapt:the Python client's fence behind a tracing proxy"
		"/usr/lib/python3/dist-packages/celery:python3-celery:the Python recipe for Celery"
		"/usr/lib/python3/dist-packages/redis:python3-redis:the Python recipe for Celery"
		"/usr/lib/python3/dist-packages/apscheduler:python3-apscheduler:the Python recipe for APScheduler"
		"/usr/lib/python3/dist-packages/gevent:python3-gevent:the Python client under gevent, and greenlet for SQLAlchemy"
		"/usr/sbin/pgbouncer:pgbouncer:fences behind PgBouncer"
		"/usr/lib/python3/dist-packages/eventlet:python3-eventlet:the Python client under eventlet"
		"/usr/lib/python3/dist-packages/pytest:python3-pytest:the Python client"
		"black:black:the format of the Python client"
		"mypy:mypy:the types of the Python client"
		"node:nodejs:the JavaScript client"
		"esbuild:esbuild:the JavaScript client in a bundle"
	)
fi

present() {
	case $1 in
	*/*) compgen -G "$1" >/dev/null ;;
	*) command -v "$1" >/dev/null ;;
	esac
}

packages=()
missing=()
for need in "${needs[@]}"; do
	IFS=: read -r command debian use <<<"$need"
	# Split on purpose: one command may need several packages.
	# shellcheck disable=SC2206
	present "$command" || { packages+=($debian) && missing+=("$need"); }
done
plan="installs nothing"
install=false
if ((${#packages[@]})) && [[ $(id -u) == 0 ]] && command -v apt-get >/dev/null; then
	install=true
	plan="installs ${packages[*]}"
fi

# Debian has no MySQL, so it comes from conda-forge. internal/test/servers looks for it in this directory.
mysql_version=8.4.2
mysql_home=/opt/fencelock-test/mysql-$mysql_version
create_mysql=(micromamba create --yes --quiet --prefix "$mysql_home" --override-channels --channel conda-forge
	"mysql-server=$mysql_version" "mysql-client=$mysql_version")
lacks_mysql() {
	[[ $level == --all || $level == --release ]] && [[ ! -x $mysql_home/bin/mysqld || ! -x $mysql_home/bin/mysql ]]
}
install_mysql=false
if lacks_mysql && [[ $(id -u) == 0 ]] && command -v micromamba >/dev/null; then
	install_mysql=true
	if $install; then plan+=" and"; else plan=installs; fi
	plan+=" MySQL $mysql_version from conda-forge into $mysql_home"
fi

# Without systemd nobody starts the engine.
if $engine; then
	plan+=", starts the Docker engine"
fi
echo "${1:-setup.sh}; it $plan"

# install_missing installs all missing packages at once, or else as many as it can.
install_missing() {
	local apt=(apt-get -qq install --no-install-recommends --no-upgrade --no-remove)
	if [[ ${CI:-} != true ]]; then # --no-upgrade alone still upgrades dependencies
		printf 'Package: *\nPin: release a=now\nPin-Priority: 1001\n' >"$pins"
		apt+=(-o "Dir::Etc::Preferences=$pins")
	else # a machine for CI need not survive a power cut, so dpkg need not wait for the disk
		apt+=(-o Dpkg::Options::=--force-unsafe-io)
	fi
	apt-get -qq update || return
	"${apt[@]}" "${packages[@]}" && return
	for need in "${missing[@]}"; do
		IFS=: read -r command debian use <<<"$need"
		read -ra debian <<<"$debian"
		"${apt[@]}" "${debian[@]}" 2>/dev/null ||
			echo "setup: apt cannot install ${debian[*]}, or not without upgrading or removing a package"
	done
}

if $install; then
	export DEBIAN_FRONTEND=noninteractive
	pins=$(mktemp)
	temporary=("$pins")
	trap 'rm -f "${temporary[@]}"' EXIT
	if [[ ! -e /usr/sbin/policy-rc.d ]]; then # or Debian starts the servers that it installs
		temporary+=(/usr/sbin/policy-rc.d)
		printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d && chmod +x /usr/sbin/policy-rc.d
	fi
	install_missing >&2 || echo "setup: apt-get failed" >&2
fi

if $install_mysql; then # the server runs as nobody, who has to read its files
	(umask 022 && "${create_mysql[@]}") >&2 || echo "setup: micromamba failed" >&2
fi

lacking=0
if lacks_mysql; then
	echo "setup: no $mysql_home: skipping the tests of fences in MySQL (get micromamba, and as root: ${create_mysql[*]})" >&2
	lacking=1
fi
for need in ${missing[@]+"${missing[@]}"}; do
	IFS=: read -r command debian use <<<"$need"
	if ! present "$command"; then
		echo "setup: no $command: skipping the tests of $use (Debian: apt-get install $debian)" >&2
		lacking=1
	fi
done

# start_engine starts dockerd unless one is running, and waits until it answers or has given up. It gets a new directory
# for its process IDs, because it does not start if it finds those of an engine that was killed, and they are in use again.
start_engine() {
	local state deadline=$((SECONDS + 120))
	if ! engine_runs; then
		state=$(mktemp -d /run/docker.XXXXXX)
		setsid dockerd --pidfile "$state/pid" --exec-root "$state" </dev/null >/var/log/dockerd.log 2>&1 &
	fi
	until engine_answers; do
		sleep 1
		engine_runs && ((SECONDS < deadline)) || return 1
	done
}

if $engine && present dockerd && ! start_engine; then
	echo "setup: no Docker engine answers, so the tests of containers cannot run: see docker version and /var/log/dockerd.log" >&2
	lacking=1
fi
[[ ${CI:-} != true || $lacking == 0 ]]
