# The shell's teller. ledger_teller_test.go describes its commands.

# This part runs under the locks. It ends at the first failure, because a script must not read after an unknown outcome.
if [ "$1" = held ]; then
	set -e
	echo ok
	while read -r method source target amount && [ "$method" != unlock ]; do
		from=$("$FENCELOCK_BIN" kv get "$source" balance)
		echo "read $from"
		read -r _
		to=$("$FENCELOCK_BIN" kv get "$target" balance)
		echo "read $to"
		read -r _

		if [ "$method" = commit ]; then
			"$FENCELOCK_BIN" kv commit put "$source" balance $((from - amount)) put "$source" "sent/$amount" "$target" \
				put "$target" balance $((to + amount))
		else
			"$FENCELOCK_BIN" kv put "$source" balance $((from - amount))
			"$FENCELOCK_BIN" kv put "$target" balance $((to + amount))
		fi
		echo ok
	done
	exit 0
fi

export FENCELOCK_CLIENT_ENDPOINTS="$1"
while read -r command first second; do
	[ "$command" = lock ] || continue # the line was meant for the part above, which was killed when it lost its locks

	"$FENCELOCK_BIN" lock --ttl "$2s" --wait 30s "$first" "$second" -- sh "$0" held
	code=$?
	case $code in
	0) echo ok ;;
	3) echo lost ;;
	5 | 123) echo uncertain ;; # 123 does not say how far the command got
	1 | 124 | 125) echo unavailable ;;
	*) echo "failed with exit code $code" ;;
	esac
done
