//go:build release

package main

import (
	"database/sql"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/test/internal/workers"
)

// teller is a program in testdata/transfers. It has the arguments of a worker, and one command: AMOUNT SOURCE STAGE.
// That locks both accounts, reads their balances, moves the amount from account 0 or 1 to the other, and adds it to the ledger.
// At the stage "locked", "read" or "committed", the teller first answers "reached", and waits for another line.
type teller struct {
	*worker
	name    string
	current *transfer
}

const (
	reached   outcome = "reached"
	completed outcome = "completed" // the work ran to its end, but a lock was lost
)

// transfer is one command of a teller. Its amount is unique.
type transfer struct {
	teller         string
	amount, source int
	outcome        outcome
}

// accountIDs are in the order of UTF-8, which UTF-16 reverses.
var accountIDs = []string{"\uff21", "\U0001f512"}

// All four languages transfer in both directions, as a user with a prefix. Each is paused at each stage until its lease has
// expired. No teller's timeout ends before the test does, so a deadlock shows as a missing answer.
func TestTransfersInFourLanguages(t *testing.T) {
	t.Parallel()
	b := openBank(t)
	for range 5 {
		b.transferBothWays(b.tellers)
	}

	for _, stage := range []string{"locked", "read", "committed"} {
		for i, paused := range b.tellers {
			require.Eventually(t, testTimeout, time.Millisecond, paused.name+" reaches the stage "+stage, func() bool {
				b.begin(paused, i%2, stage)
				return paused.answer() == reached
			})
			paused.pause()
			b.transferBothWays(slices.Concat(b.tellers[:i], b.tellers[i+1:]))
			paused.signal(syscall.SIGCONT)
			paused.send("continue")

			want := lost
			if stage == "committed" {
				want = completed
			}
			if got := paused.answer(); got != want {
				t.Errorf("%s, paused at the stage %s: got %s, want %s", paused.name, stage, got, want)
			}
			b.transferBothWays(b.tellers)
		}
	}

	b.audit()
}

// bank has two protected accounts, a secured cluster, and a teller for each language.
type bank struct {
	*testing.T
	db        *sql.DB
	tellers   []*teller
	transfers []*transfer
}

func openBank(t *testing.T) *bank {
	t.Helper()
	r := sharedRig(t)
	c := require.Must(r.startCluster(clusterConfig{Members: 3, Users: true, ClientCerts: true}))(t)
	t.Cleanup(c.close)

	database := "bank" + r.nextID()
	require.NoError(t, r.postgres.CreateDatabase(database))
	b := &bank{T: t, db: require.Must(sql.Open("pgx", r.postgres.DSN(database)))(t)}
	t.Cleanup(func() { _ = b.db.Close() })

	args := strings.Fields("sql postgresql --protect accounts --guard orders/ --column id --only balance")
	protect := require.Must(exec.CommandContext(t.Context(), r.binary, args...).Output())(t)
	require.Must(b.db.Exec("CREATE TABLE accounts (id text PRIMARY KEY, balance int); CREATE TABLE ledger (amount int)"))(t)
	require.Must(b.db.Exec("INSERT INTO accounts VALUES ($1, 0), ($2, 0)", accountIDs[0], accountIDs[1]))(t)
	require.Must(b.db.Exec(string(protect)))(t)

	const dir = "testdata/transfers/"
	goTeller := filepath.Join(t.TempDir(), "teller")
	runIn(t, dir, nil, "go", "build", "-ldflags=-s", "-o", goTeller, "teller.go")
	javaTeller := slices.Concat([]string{"java"}, workers.JavaOptions(), []string{dir + "Teller.java"})

	for _, l := range []language{
		{name: "Go", command: []string{goTeller}, grpc: true},
		{name: "Python", command: []string{python, dir + "teller.py"}, prepare: needPython},
		{name: "JavaScript", command: []string{"node", dir + "teller.mjs"}, prepare: needJavaScript},
		{name: "Java", command: javaTeller, prepare: needJava},
	} {
		endpoints := c.HTTP
		if l.grpc {
			endpoints = c.Endpoints
		}
		w := startWorker(t, l, settings{ttl: 3}, endpoints,
			"FENCELOCK_CLIENT_CACERT="+c.CA, "FENCELOCK_CLIENT_CERT="+c.Cert, "FENCELOCK_CLIENT_KEY="+c.Key,
			fmt.Sprintf("DATABASE_URL=postgresql://%s/%s?user=postgres&sslmode=disable", r.postgres.Addr(), database))
		b.tellers = append(b.tellers, &teller{worker: w, name: l.name})
	}
	return b
}

func (b *bank) begin(by *teller, source int, stage string) {
	b.Helper()
	by.current = &transfer{teller: by.name, amount: len(b.transfers) + 1, source: source}
	b.transfers = append(b.transfers, by.current)
	by.send(fmt.Sprint(by.current.amount, source), stage)
}

// answer waits for the teller's next answer, and records it. The TTL is so short that a busy machine can fail any transfer.
func (t *teller) answer() outcome {
	t.t.Helper()
	t.current.outcome, _ = t.expect(ok, reached, completed, lost, uncertain, unavailable)
	return t.current.outcome
}

// transferBothWays lets the tellers compete, with neighbors in opposite directions, until each has succeeded in both.
func (b *bank) transferBothWays(tellers []*teller) {
	b.Helper()
	for direction := range 2 {
		succeeded := map[*teller]bool{}
		require.Eventually(b, testTimeout, time.Millisecond, "every teller succeeds", func() bool {
			for i, each := range tellers {
				b.begin(each, (i+direction)%2, "none")
			}
			for _, each := range tellers {
				if each.answer() == ok {
					succeeded[each] = true
				}
			}
			return len(succeeded) == len(tellers)
		})
	}
}

// audit checks the ledger against the outcomes that the tellers have reported, and the balances against the ledger.
func (b *bank) audit() {
	b.Helper()
	var balances [2]int
	outcomes := map[outcome]int{}
	for _, each := range b.transfers {
		var got, want int
		require.NoError(b, b.db.QueryRow("SELECT count(*) FROM ledger WHERE amount = $1", each.amount).Scan(&got))
		if each.outcome == ok || each.outcome == completed || (each.outcome == uncertain && got > 0) {
			want = 1
		}
		if got != want {
			b.Errorf("got %d entries in the ledger for %+v, want %d", got, *each, want)
		}

		balances[each.source] -= want * each.amount
		balances[1-each.source] += want * each.amount
		outcomes[each.outcome]++
	}
	b.Log("outcomes:", outcomes)

	for i, want := range balances {
		var got int
		require.NoError(b, b.db.QueryRow("SELECT balance FROM accounts WHERE id = $1", accountIDs[i]).Scan(&got))
		if got != want {
			b.Errorf("got the balance %d in account %d, want %d", got, i, want)
		}
	}
}
