#!/usr/bin/env bash
# Makes this machine ready for tests, and says first what that installs:
#
#	setup.sh [--all | --release] [what is about to run, and how long it takes]
#
# Without a flag it prepares "make test" and "make test-long", which need only databases.
# --all is for "make test-all", and --release for everything.
# It installs no language, because Debian's Python, Node.js, JDK and Maven are too old.
# Root on a Debian machine gets what is missing installed, unless that would upgrade or remove
# a package. Anyone else is told what will be done without. In CI (TEST_STRICT=true) upgrades are
# allowed, and doing without is an error.
set -euo pipefail

# command:Debian packages:what the tests want it for
# A command with a slash is a path and may hold wildcards.
needs=(
	"/usr/lib/postgresql/*/bin/postgres:postgresql:fences in PostgreSQL"
	"/usr/sbin/pgbouncer:pgbouncer:fences behind PgBouncer"
	"/usr/sbin/mariadbd:mariadb-server-core:fences in MariaDB"
	"mariadb-dump:mariadb-client:the installation in MariaDB, and its dumps"
	"sqlite3:sqlite3:dumps of fences in SQLite"
	"redis-server:redis-server:fences in Redis"
	"curl:curl:the commands in the manual"
)

# What Debian does not have comes from conda-forge. The tests look for it in programs_home.
# directory:conda packages:what the tests want it for
programs=()
programs_home=/opt/fencelock-test

# Scripts that install pinned packages from PyPI and npm into the checkout.
libraries=()

level=
if [[ ${1:-} == --* ]]; then
	level=$1
	shift
fi
if [[ -z $level && $(uname) != Linux ]]; then # the tests start databases only on Linux
	echo "${1:-setup.sh}; it installs nothing"
	exit
fi
if [[ $level == --release ]]; then
	needs+=(
		"strace:strace:disks that fail or lie"
		"/usr/share/java/zookeeper.jar:zookeeper:the comparison with other locks"
		"containerd:containerd:Kubernetes"
		"/usr/lib/cni/ptp:containernetworking-plugins:Kubernetes"
		"openssl:openssl:Kubernetes and systemd"
		"/usr/lib/wine/wine64:wine64 wine:the binary for Windows"
		"x86_64-w64-mingw32-ld:binutils-mingw-w64-x86-64:the binary for Windows"
	)
	programs+=(
		"postgresql-18.6:postgresql=18.6:fences in the newest PostgreSQL"
		"kubernetes-1.34.3:kubernetes-server=1.34.3 kubernetes-node=1.34.3 kubernetes-client=1.34.3:Kubernetes"
		"coredns-1.8.4:coredns=1.8.4:Kubernetes"
		"qemu-10.2.2:qemu-execve-aarch64=10.2.2:the binary for arm64"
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
		"spin:spin gcc libc6-dev:models of the protocol"
		"haproxy:haproxy:a proxy that repeats requests"
		"/usr/sbin/nginx:nginx-light:events through a proxy that buffers"
		"promtool:prometheus:the alert rules"
		"gcc:gcc libc6-dev:the race detector"
		"shellcheck:shellcheck:shell scripts, in make check"
		"jq:jq:the commands of docs/guides/http.md"
		"docker-compose:docker-compose:containers"
		"busybox:busybox-static:containers"
		"systemd-analyze:systemd:the systemd unit"
		"ip:iproute2:networks that are cut"
		"/usr/sbin/nft:nftables:packets that are lost or reset"
		"/usr/sbin/mkfs.ext4:e2fsprogs:power cuts"
		"/usr/sbin/losetup:mount:power cuts"
		"chromium:chromium fonts-liberation:the console in a browser"
	)
	programs+=(
		"mysql-8.4.2:mysql-server=8.4.2 mysql-client=8.4.2:fences in MySQL"
		"helm-4.2.0:kubernetes-helm=4.2.0:the Helm chart"
	)
	libraries=(client/python/tests/install.sh client/js/test/install.sh)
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
plan="installs no Debian package"
install=false
if ((${#packages[@]})) && [[ $(id -u) == 0 ]] && command -v apt-get >/dev/null; then
	install=true
	plan="installs ${packages[*]}"
fi

missing_programs=()
for program in ${programs[@]+"${programs[@]}"}; do
	[[ -d $programs_home/${program%%:*}/bin ]] || missing_programs+=("$program")
done
install_programs=false
if ((${#missing_programs[@]})) && [[ $(id -u) == 0 ]] && command -v micromamba >/dev/null; then
	install_programs=true
	plan+=", puts ${missing_programs[*]%%:*} from conda-forge into $programs_home"
fi
if ((${#libraries[@]})); then
	plan+=", keeps packages from PyPI and npm in the checkout"
fi

# Without systemd nobody starts the engine.
if $engine; then
	plan+=", starts the Docker engine"
fi
echo "${1:-setup.sh}; it $plan"

# install_missing installs all missing packages at once, or else as many as it can.
install_missing() {
	local apt=(apt-get -qq install --no-install-recommends --no-upgrade --no-remove)
	if [[ ${TEST_STRICT:-} != true ]]; then # --no-upgrade alone still upgrades dependencies
		printf 'Package: *\nPin: release a=now\nPin-Priority: 1001\n' >"$pins"
		apt+=(-o "Dir::Etc::Preferences=$pins")
	else # a machine for CI need not survive a power cut, so dpkg need not wait for the disk
		apt+=(-o Dpkg::Options::=--force-unsafe-io)
	fi
	apt-get -qq update || return
	"${apt[@]}" "${packages[@]}" >/dev/null && return # dpkg's progress would fill the screen
	for need in "${missing[@]}"; do
		IFS=: read -r command debian use <<<"$need"
		read -ra debian <<<"$debian"
		"${apt[@]}" "${debian[@]}" &>/dev/null ||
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

lacking=0
for program in ${missing_programs[@]+"${missing_programs[@]}"}; do
	IFS=: read -r directory conda use <<<"$program"
	read -ra conda <<<"$conda"
	create=(micromamba create --yes --quiet --prefix "$programs_home/$directory" --override-channels --channel conda-forge "${conda[@]}")
	# The MySQL server runs as nobody, who has to read its files.
	if ! { $install_programs && (umask 022 && "${create[@]}") >&2; }; then
		echo "setup: no $directory: skipping the tests of $use (get micromamba, and as root: ${create[*]})" >&2
		lacking=1
	fi
done
installers=()
for script in ${libraries[@]+"${libraries[@]}"}; do
	"$(dirname "$0")/../$script" &
	installers+=("$!:$script")
done
for installer in ${installers[@]+"${installers[@]}"}; do
	if ! wait "${installer%%:*}"; then
		echo "setup: ${installer#*:} failed, and so will the tests of that client. They need Python 3.15 and Node.js 26." >&2
		lacking=1
	fi
done
for need in ${missing[@]+"${missing[@]}"}; do
	IFS=: read -r command debian use <<<"$need"
	if ! present "$command"; then
		echo "setup: no $command: skipping the tests of $use (Debian: apt-get install $debian)" >&2
		lacking=1
	fi
done

# start_engine starts dockerd unless one is running, and waits until it answers or has given up.
#
# The engine keeps its files in memory. On a disk, its containers would share their syncs with the compiler and all other
# tests, and a cluster whose syncs take seconds loses its leader. Whenever a container stops, the kernel also writes out
# the whole file system below it, which stalls the servers of the other tests.
#
# The directory is new each time, because dockerd does not start if it finds the process IDs of an engine that was
# killed, and they are in use again.
start_engine() {
	local state deadline=$((SECONDS + 120))
	if ! engine_runs; then
		state=$(mktemp -d /run/docker.XXXXXX)
		mount -t tmpfs -o mode=700 docker "$state" || return
		setsid dockerd --pidfile "$state/pid" --exec-root "$state" --data-root "$state/data" \
			</dev/null >/var/log/dockerd.log 2>&1 &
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
[[ ${TEST_STRICT:-} != true || $lacking == 0 ]]
