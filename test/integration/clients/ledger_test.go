//go:build release

package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"maps"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"golang.org/x/sync/semaphore"

	"github.com/fencelock/fencelock/internal/test/objection"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
	"github.com/fencelock/fencelock/test/internal/workers"
)

// Four languages and a shell script transfer money in the store of a secured cluster, through proxies that repeat and delay
// their requests. Meanwhile, each of them is paused until its locks have expired, and the leader is killed. Every listing of
// the accounts must add up. If the same tellers use two plain puts instead of a commit, the first fault is enough to fail that check.
func TestLedger(t *testing.T) {
	t.Parallel()
	l := openLedger(t)

	exact := t.Run("commit", func(t *testing.T) {
		l.run(t, "commit", func() {
			l.awaitRecovery(t, longPause)
			for _, f := range writeFaults {
				l.awaitRecovery(t, f.name)
			}

			leader := l.cluster.members[l.leader(t)]
			leader.Kill(t)
			l.recoverFrom(t, "the death of the leader")
			leader.Start(t)
			l.recoverFrom(t, "the restart of the old leader")
		})

		l.checkTotals(t)
		l.checkBalances(t)
		l.checkOutcomes(t)
		l.checkReads(t)
	})
	if !exact {
		return
	}

	t.Run("two puts", func(t *testing.T) {
		l.run(t, "put", func() { l.awaitRecovery(t, longPause) })
		if len(objection.Collect(t, l.checkTotals)) == 0 {
			t.Error("got no objection to the totals")
		}

		// The source is debited first, so a transfer that is cut short can only lose money. Each paused teller has lost its amount.
		want := ledgerTotal
		for _, p := range l.payments {
			if p.paused {
				want -= p.amount
			}
		}
		if got := l.listings[len(l.listings)-1].total(); got > want {
			t.Errorf("got a total of %d in the end, want at most %d", got, want)
		}
	})
}

var ledgerAccounts = []string{"accounts/a", "accounts/b", "accounts/c", "accounts/d", "accounts/e"}

const openingBalance = 100_000_000

var ledgerTotal = openingBalance * len(ledgerAccounts)

// ledger has a secured cluster with some accounts, and the tellers that share them.
type ledger struct {
	t       *testing.T
	binary  string
	cluster *cluster
	etcd    *clientv3.Client // reaches the members directly, as root
	tellers []*ledgerTeller
	pauses  *semaphore.Weighted // leaves some tellers running, to overtake the paused ones
	method  string              // the tellers' command in the current run

	// mu guards the history of the current run, while that lasts.
	mu       sync.Mutex
	payments []*payment
	listings []listing
}

// payment is one transfer of a teller.
type payment struct {
	teller         string
	hold           int // the same for the teller's transfers under the same locks
	source, target string
	amount         int   // unique: its position in the history, from 1
	read           []int // the balances that the teller has read
	outcome        outcome
	paused         bool
	faultsBefore   int // how many faults the teller had suffered when it began
}

// listing is the output of "fencelock kv list".
type listing []struct{ Lock, Key, Value string }

func openLedger(t *testing.T) *ledger {
	t.Helper()
	r := sharedRig(t)
	c := require.Must(r.startCluster(clusterConfig{Members: 3, Users: true, TLS: true}))(t)
	t.Cleanup(c.close)
	l := &ledger{t: t, binary: r.binary, cluster: c, pauses: semaphore.NewWeighted(3)}

	// The proxies serve the members' own certificate.
	files := filepath.Join(filepath.Dir(c.CA), "127.0.0.1")
	cfg := &tls.Config{RootCAs: x509.NewCertPool()}
	cfg.RootCAs.AppendCertsFromPEM([]byte(require.File(t, c.CA)))
	cfg.Certificates = []tls.Certificate{require.Must(tls.LoadX509KeyPair(files+".pem", files+".key"))(t)}

	root := clientv3.Config{Endpoints: c.Endpoints, TLS: cfg, Username: "root", Password: password, Logger: zap.NewNop()}
	l.etcd = require.Must(clientv3.New(root))(t)
	t.Cleanup(func() { _ = l.etcd.Close() })

	require.Must(l.fencelock(t.Context(), "root", "auth", "grant", "ann", "--prefix", "accounts/"))(t)
	open := slices.Concat([]string{"lock", "--ttl", "60s"}, ledgerAccounts, []string{"--", l.binary, "kv", "commit"})
	for _, account := range ledgerAccounts {
		open = append(open, "put", account, "balance", strconv.Itoa(openingBalance))
	}
	require.Must(l.fencelock(t.Context(), "ann", open...))(t)

	const dir = "testdata/ledger/"
	goTeller := filepath.Join(t.TempDir(), "teller")
	runIn(t, dir, nil, "go", "build", "-ldflags=-s", "-o", goTeller, "teller.go")
	javaTeller := slices.Concat([]string{"java"}, workers.JavaOptions(), []string{dir + "Teller.java"})

	for _, lang := range []language{
		{name: "Java", command: javaTeller, prepare: needJava},
		{name: "JavaScript", command: []string{"node", dir + "teller.mjs"}, prepare: needJavaScript},
		{name: "Python", command: []string{python, dir + "teller.py"}, prepare: needPython},
		{name: "Go", command: []string{goTeller}, grpc: true},
		{name: "shell", command: []string{"sh", dir + "teller.sh"}, grpc: true},
	} {
		l.tellers = append(l.tellers, l.startTeller(lang, cfg))
	}
	return l
}

// login returns the variables with which a client logs in.
func (l *ledger) login(user string) []string {
	return []string{"FENCELOCK_CLIENT_CACERT=" + l.cluster.CA, "FENCELOCK_CLIENT_USER=" + user, "FENCELOCK_CLIENT_PASSWORD=" + password}
}

// fencelock runs a command that reaches the members directly, and returns its standard output.
func (l *ledger) fencelock(ctx context.Context, user string, args ...string) ([]byte, error) {
	cmd := exec.CommandContext(ctx, l.binary, args...)
	endpoints := strings.Join(l.cluster.Endpoints, ",")
	cmd.Env = append(l.login(user), "FENCELOCK_CLIENT_ENDPOINTS="+endpoints, "FENCELOCK_CLIENT_REQUEST_TIMEOUT=60s")
	var stderr strings.Builder
	cmd.Stderr = &stderr

	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("%s: %w\n%s", cmd, err, &stderr)
	}
	return out, nil
}

// run starts a new history. The tellers work and the accounts are listed until script returns. The last listing is
// made after all tellers have stopped.
func (l *ledger) run(t *testing.T, method string, script func()) {
	l.method, l.payments, l.listings = method, nil, nil
	for _, lt := range l.tellers {
		lt.suffered, lt.survived = nil, 0
	}

	var lister, tellers sync.WaitGroup
	watching, stopListing := context.WithCancel(t.Context())
	defer lister.Wait()
	defer stopListing()
	lister.Go(func() { l.keepListing(watching, t) })

	working, stopWorking := context.WithCancel(t.Context())
	defer tellers.Wait()
	defer stopWorking()
	for _, lt := range l.tellers {
		tellers.Go(func() {
			t.Run(lt.name, func(t *testing.T) {
				lt.t = t
				lt.work(working)
			})
		})
	}

	script()
	stopWorking()
	tellers.Wait()
	l.awaitListing(t)
}

func (l *ledger) keepListing(ctx context.Context, t *testing.T) {
	for ctx.Err() == nil {
		time.Sleep(50 * time.Millisecond) // each login costs a member much processor time

		out, err := l.fencelock(ctx, "ann", "kv", "list", "accounts/", "--peek", "-o", "json")
		if err != nil {
			if ctx.Err() == nil {
				t.Log(err)
			}
			continue
		}

		var records listing
		if err := json.Unmarshal(out, &records); err != nil {
			t.Errorf("got %v from this listing:\n%s", err, out)
			return
		}
		l.update(func() { l.listings = append(l.listings, records) })
	}
}

func (l *ledger) update(change func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	change()
}

// await waits for a condition on the history. That can take many attempts on a busy machine, so the limit is generous.
// It stops at once if a teller has failed.
func (l *ledger) await(t *testing.T, what string, holds func() bool) {
	t.Helper()
	require.Eventually(t, 5*testTimeout, 10*time.Millisecond, what, func() bool {
		if l.t.Failed() {
			t.FailNow()
		}
		l.mu.Lock()
		defer l.mu.Unlock()
		return holds()
	})
}

// awaitListing waits for a listing that begins after the call.
func (l *ledger) awaitListing(t *testing.T) {
	t.Helper()
	var before int
	l.update(func() { before = len(l.listings) })
	l.await(t, "the accounts are listed", func() bool { return len(l.listings) >= before+2 })
}

// awaitRecovery waits until every teller has suffered a fault and has succeeded in a later transfer, and then for a listing.
func (l *ledger) awaitRecovery(t *testing.T, fault string) {
	t.Helper()
	for _, lt := range l.tellers {
		l.await(t, lt.name+" succeeds after "+fault, func() bool { return slices.Contains(lt.suffered[:lt.survived], fault) })
	}
	l.awaitListing(t)
	t.Log("all tellers have succeeded after", fault)
}

// recoverFrom is like awaitRecovery, for a fault that has just happened to the cluster.
func (l *ledger) recoverFrom(t *testing.T, fault string) {
	t.Helper()
	for _, lt := range l.tellers {
		lt.suffer(fault)
	}
	l.awaitRecovery(t, fault)
}

// changedAfter reports whether a transfer that began after p has changed an account. The caller must hold l.mu.
func (l *ledger) changedAfter(p *payment, account string) bool {
	return slices.ContainsFunc(l.payments[p.amount:], func(later *payment) bool {
		return later.outcome == ok && (later.source == account || later.target == account)
	})
}

// leader returns the index of the member that leads the cluster.
func (l *ledger) leader(t *testing.T) (index int) {
	t.Helper()
	require.Eventually(t, testTimeout, 10*time.Millisecond, "a member is the leader", func() bool {
		index = slices.IndexFunc(l.cluster.Endpoints, func(endpoint string) bool {
			status, err := l.etcd.Status(t.Context(), endpoint)
			return err == nil && status.Leader == status.Header.MemberId
		})
		return index >= 0
	})
	return index
}

// balances returns the balance of each account. One that is unreadable is left out, which fails every check.
func (records listing) balances() map[string]int {
	balances := map[string]int{}
	for _, r := range records {
		if balance, err := strconv.Atoi(r.Value); r.Key == "balance" && err == nil {
			balances[r.Lock] = balance
		}
	}
	return balances
}

func (records listing) total() (sum int) {
	for _, balance := range records.balances() {
		sum += balance
	}
	return sum
}

// checkTotals checks that no listing shows more or less money than there was at first.
func (l *ledger) checkTotals(t testing.TB) {
	for i, records := range l.listings {
		if got := records.total(); got != ledgerTotal {
			t.Errorf("listing %d of %d: got the total %d, want %d: %v", i+1, len(l.listings), got, ledgerTotal, records.balances())
			return
		}
	}
}

// checkBalances checks that in each listing, the balances follow from the transfers that it shows. A late duplicate that
// overwrites both balances would leave the total intact.
func (l *ledger) checkBalances(t *testing.T) {
	for i, records := range l.listings {
		want := map[string]int{}
		for _, account := range ledgerAccounts {
			want[account] = openingBalance
		}
		for _, r := range records {
			if text, isTransfer := strings.CutPrefix(r.Key, "sent/"); isTransfer {
				amount := require.Must(strconv.Atoi(text))(t)
				want[r.Lock] -= amount
				want[r.Value] += amount
			}
		}

		if got := records.balances(); !maps.Equal(got, want) {
			t.Errorf("listing %d of %d: got the balances %v, want %v", i+1, len(l.listings), got, want)
			return
		}
	}
}

// checkOutcomes checks how often each transfer was applied, which is the version that etcd keeps for its record.
func (l *ledger) checkOutcomes(t *testing.T) {
	space := require.Must(keys.NewSpace(""))(t)
	applied := map[string]int64{}
	for _, account := range ledgerAccounts {
		for _, record := range require.Must(l.etcd.Get(t.Context(), space.Record(account, "sent/"), clientv3.WithPrefix()))(t).Kvs {
			applied[string(record.Key)] = record.Version
		}
	}

	outcomes := map[outcome]int{}
	for _, p := range l.payments {
		var want int64
		got := applied[space.Record(p.source, fmt.Sprint("sent/", p.amount))]
		if p.outcome == ok || ((p.outcome == undecided || p.outcome == uncertain) && got > 0) {
			want = 1
		}
		if got != want {
			t.Errorf("%+v was applied %d times, want %d", *p, got, want)
		}
		outcomes[p.outcome]++
	}
	t.Logf("%d listings, and these outcomes: %v", len(l.listings), outcomes)
}

// checkReads checks that no teller has seen half of a transfer: while it holds two accounts, their sum does not change.
func (l *ledger) checkReads(t *testing.T) {
	previous := map[string]*payment{}
	for _, p := range l.payments {
		if len(p.read) < 2 {
			continue
		}
		if q := previous[p.teller]; q != nil && q.hold == p.hold && q.read[0]+q.read[1] != p.read[0]+p.read[1] {
			t.Errorf("got different sums from the reads of %+v and %+v", *q, *p)
		}
		previous[p.teller] = p
	}
}
