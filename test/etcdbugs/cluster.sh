# shellcheck shell=bash
# The other scripts source this file. It starts a plain etcd with members 1, 2 and 3 on loopback, and makes member 1 the leader.
# The members stop when the script ends. Their data and logs stay in a new temporary directory.

cd "$(mktemp -d)" || exit
echo "The members' data and logs are in $PWD."

host=http://127.0.0.1
pid=()
trap 'kill -9 "${pid[@]}"' EXIT

# up N starts a member.
up() {
	etcd --name "$1" --listen-client-urls "$host:${1}2379" --advertise-client-urls "$host:${1}2379" \
		--listen-peer-urls "$host:${1}2380" --initial-advertise-peer-urls "$host:${1}2380" \
		--initial-cluster "1=$host:12380,2=$host:22380,3=$host:32380" \
		--snapshot-count 3 --snapshot-catchup-entries 1 --feature-gates LeaseCheckpoint=true 2>>"$1.log" &
	pid[$1]=$!
}

# down N kills a member.
down() {
	kill -9 "${pid[$1]}"
	wait "${pid[$1]}"
	unset "pid[$1]"
}

# ctl N ARGS... runs etcdctl against one member.
ctl() {
	etcdctl --endpoints "$host:${1}2379" "${@:2}"
}

# lead N makes a member the leader.
lead() {
	etcdctl --endpoints "$host:12379,$host:22379,$host:32379" move-leader "$(ctl 1 member list | grep ":${1}2380" | cut -d, -f1)"
}

up 1
up 2
up 3
sleep 8
for member in 1 2 3; do
	# If the ports are in use, the script must not go on to change another cluster.
	kill -0 "${pid[member]}" || { echo "Member $member did not start. See $PWD/$member.log." >&2; exit 1; }
done
lead 1
