//go:build system

package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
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

	"github.com/fencelock/fencelock/internal/test/port"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/servers"
	"github.com/fencelock/fencelock/internal/wire/keys"
	"github.com/fencelock/fencelock/test/internal/workers"
)

// Money is transferred in the store of a secured cluster, through proxies that repeat and delay the requests. Tellers hold the locks
// and commit. Payers make updates, mostly with request IDs, which several of them send at once, and again later. Each ID must have
// exactly one outcome, every listing of the accounts must add up, and a restored snapshot must keep the outcomes.
func TestLedgerInBrief(t *testing.T) {
	t.Parallel()
	l := openLedger(t, 0, "JavaScript", "Python")
	l.playScenes(t, scenes)

	// Each payer begins with another fault, so that together they soon meet them all.
	l.run(t, "commit", func() {
		l.awaitRecovery(t, writeFaults[0].name, l.tellers)
		l.saveSnapshot(t)
		for i, p := range l.payers {
			l.awaitRecovery(t, writeFaults[i%len(writeFaults)].name, []*ledgerTeller{p.ledgerTeller})
		}
	})
	l.check(t)
	l.restoreAndCheck(t)
}

var ledgerAccounts = []string{
	"accounts/a", "accounts/b", "accounts/c", "accounts/d", "accounts/e", "accounts/f", "accounts/g", "accounts/h",
}

// busyAccounts are those that the tellers work on. They are seldom free, so the payers need the others to get by without locks.
var busyAccounts = ledgerAccounts[:5]

var ledgerSpace, _ = keys.NewSpace("")

const recordsPrefix = keys.DefaultNamespace + "kv/"

const openingBalance = 100*unit + unit/2

const plainHTTP = "plain HTTP"

var ledgerTotal = openingBalance * len(ledgerAccounts)

// ledger has a secured cluster with some accounts, and the tellers and payers that share them.
type ledger struct {
	t       *testing.T
	binary  string
	cluster *cluster
	tls     *tls.Config
	etcd    *clientv3.Client // reaches the members directly, as root
	tellers []*ledgerTeller
	payers  []*payer
	pauses  *semaphore.Weighted                    // leaves some tellers running, to overtake the paused ones
	method  string                                 // the tellers' command in the current run
	list    func(context.Context) (listing, error) // makes the listings during a run

	snapshot string // a file
	saved    int    // the time at which it was begun

	// mu guards the history during a run.
	mu       sync.Mutex
	payments []*payment
	book
	clock int // orders the beginnings and ends of the payers' calls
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

// listing has the records of all accounts at one moment, as "fencelock kv list" prints them.
type listing []record

type record struct {
	Lock, Key, Value string
	version          int64 // how often it was put; the command does not say
}

// openLedger starts all payers, and the tellers of the given languages. Up to pauses of those are paused at the same time.
func openLedger(t *testing.T, pauses int64, tellers ...string) *ledger {
	t.Helper()
	r := sharedRig(t)
	c := require.Must(r.startCluster(clusterConfig{Members: 3, Users: true, TLS: true}))(t)
	t.Cleanup(c.close)
	l := &ledger{t: t, binary: r.binary, cluster: c, pauses: semaphore.NewWeighted(pauses), method: "commit"}

	// The proxies serve the members' own certificate.
	files := c.memberFiles()
	cfg := &tls.Config{RootCAs: x509.NewCertPool()}
	cfg.RootCAs.AppendCertsFromPEM([]byte(require.File(t, c.CA)))
	cfg.Certificates = []tls.Certificate{require.Must(tls.LoadX509KeyPair(files+".pem", files+".key"))(t)}
	l.tls, l.list = cfg, l.listDirectly
	l.connect(t)

	require.Must(l.fencelock(t.Context(), "root", "auth", "grant", "ann", "--prefix", "accounts/"))(t)
	open := slices.Concat([]string{"lock", "--ttl", "60s"}, ledgerAccounts, []string{"--", l.binary, "kv", "commit"})
	for _, account := range ledgerAccounts {
		open = append(open, "put", account, "balance", strconv.Itoa(openingBalance))
	}
	require.Must(l.fencelock(t.Context(), "ann", open...))(t)

	java := slices.Concat([]string{"java"}, workers.JavaOptions())
	for _, lang := range []language{
		{name: "Java", command: append(slices.Clip(java), "testdata/payers/Payer.java"), prepare: needJava},
		{name: "JavaScript", command: []string{"node", "testdata/payers/payer.mjs"}, prepare: needJavaScript},
		{name: "Python", command: []string{python, "testdata/payers/payer.py"}, prepare: needPython},
		{name: plainHTTP, command: []string{python, "testdata/payers/plain_http.py"}, prepare: needPython},
		{name: "asyncio", command: []string{python, "testdata/payers/payer.py", "--asyncio"}, prepare: needPython},
		goProgram(t, "testdata/payers/payer.go"),
	} {
		l.payers = append(l.payers, &payer{ledgerTeller: l.startTeller(lang)})
	}

	for _, lang := range []language{
		{name: "Java", command: append(slices.Clip(java), "testdata/ledger/Teller.java"), prepare: needJava},
		{name: "JavaScript", command: []string{"node", "testdata/ledger/teller.mjs"}, prepare: needJavaScript},
		{name: "Python", command: []string{python, "testdata/ledger/teller.py"}, prepare: needPython},
		goProgram(t, "testdata/ledger/teller.go"),
		{name: "shell", command: []string{"sh", "testdata/ledger/teller.sh"}, grpc: true},
	} {
		if slices.Contains(tellers, lang.name) {
			lang.name += " teller"
			l.tellers = append(l.tellers, l.startTeller(lang))
		}
	}
	return l
}

// goProgram says how to build and start a program that consists of one file.
func goProgram(t *testing.T, file string) language {
	program := filepath.Join(t.TempDir(), "program")
	build := func(t *testing.T) { runIn(t, ".", nil, "go", "build", "-ldflags=-s", "-o", program, file) }
	return language{name: "Go", command: []string{program}, grpc: true, prepare: build}
}

// memberFiles returns the path of the members' certificate and key, without the extension.
func (c *cluster) memberFiles() string { return filepath.Join(filepath.Dir(c.CA), "127.0.0.1") }

// connect sets l.etcd.
func (l *ledger) connect(t *testing.T) {
	root := clientv3.Config{Endpoints: l.cluster.Endpoints, TLS: l.tls, Username: "root", Password: password, Logger: zap.NewNop()}
	etcd := require.Must(clientv3.New(root))(t)
	t.Cleanup(func() { _ = etcd.Close() })
	l.etcd = etcd
}

// everybody returns the tellers and the payers.
func (l *ledger) everybody() []*ledgerTeller {
	all := slices.Clone(l.tellers)
	for _, p := range l.payers {
		all = append(all, p.ledgerTeller)
	}
	return all
}

// get reads the keys with a prefix from the members.
func (l *ledger) get(t *testing.T, prefix string) (resp *clientv3.GetResponse) {
	t.Helper()
	require.Eventually(t, testTimeout, 10*time.Millisecond, "the members answer", func() bool {
		var err error
		resp, err = l.etcd.Get(t.Context(), prefix, clientv3.WithPrefix())
		return err == nil
	})
	return resp
}

// read returns a listing with the records' versions.
func (l *ledger) read(t *testing.T) listing {
	t.Helper()
	return listingOf(l.get(t, recordsPrefix))
}

// listDirectly is like read, but makes only one attempt.
func (l *ledger) listDirectly(ctx context.Context) (listing, error) {
	resp, err := l.etcd.Get(ctx, recordsPrefix, clientv3.WithPrefix())
	if err != nil {
		return nil, err
	}
	return listingOf(resp), nil
}

func listingOf(resp *clientv3.GetResponse) (records listing) {
	for _, kv := range resp.Kvs {
		lock, key, _ := strings.Cut(strings.TrimPrefix(string(kv.Key), recordsPrefix), "/@/")
		records = append(records, record{Lock: lock, Key: key, Value: string(kv.Value), version: kv.Version})
	}
	return records
}

// claims returns how many callers hold or want the lock of an account.
func (l *ledger) claims(account string) int64 { return l.get(l.t, ledgerSpace.Queue(account)).Count }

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

// run lets the tellers and payers work, and lists the accounts, until script returns. The last listing is made after all have stopped.
func (l *ledger) run(t *testing.T, method string, script func()) {
	l.method = method
	for _, lt := range l.everybody() {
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
		tellers.Go(func() { lt.runTest(t, func() { lt.work(working) }) })
	}
	for i, p := range l.payers {
		tellers.Go(func() { p.runTest(t, func() { p.work(working, i) }) })
	}

	script()
	stopWorking()
	tellers.Wait()
	l.awaitListing(t)
}

func (l *ledger) keepListing(ctx context.Context, t *testing.T) {
	for ctx.Err() == nil {
		time.Sleep(50 * time.Millisecond) // leaves the processors to the transfers

		if records, err := l.list(ctx); err == nil {
			l.update(func() { l.listings = append(l.listings, records) })
		} else if ctx.Err() == nil {
			t.Log(err)
		}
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

// awaitRecovery waits until each of those has suffered a fault and has succeeded in a later transfer, and then for a listing.
func (l *ledger) awaitRecovery(t *testing.T, fault string, those []*ledgerTeller) {
	t.Helper()
	for _, lt := range those {
		l.await(t, lt.name+" succeeds after "+fault, func() bool { return slices.Contains(lt.suffered[:lt.survived], fault) })
	}
	l.awaitListing(t)
	t.Log(len(those), "have succeeded after", fault)
}

// changedAfter reports whether a transfer that began after p has changed an account. The caller must hold l.mu.
func (l *ledger) changedAfter(p *payment, account string) bool {
	return slices.ContainsFunc(l.payments[p.amount:], func(later *payment) bool {
		return later.outcome == ok && (later.source == account || later.target == account)
	})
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

// check checks the history, once nobody works. It ends the test if anything is wrong.
func (l *ledger) check(t *testing.T) {
	l.sendAgain(t, l.orders)
	l.listings = append(l.listings, l.read(t))
	l.book.check(t)
	l.checkTotals(t)
	l.checkOutcomes(t)
	l.checkReads(t)

	counts := map[string]int{}
	for _, o := range l.orders {
		for _, c := range o.calls {
			verdict, _, _ := strings.Cut(c.result, "-")
			kind := strings.TrimSpace(fmt.Sprint(c.outcome, " ", verdict))
			if c.outcome == ok && c.underLocks {
				kind += " under locks"
			}
			counts[kind]++
		}
	}
	t.Logf("%d orders, whose calls had these outcomes: %v", len(l.orders), counts)
	if t.Failed() {
		t.FailNow()
	}
}

// sendAgain delivers what the proxies have kept, and has the payers share the orders that have request IDs, until each is answered.
func (l *ledger) sendAgain(t *testing.T, orders []*order) {
	var payers sync.WaitGroup
	for first, p := range l.payers {
		payers.Go(func() {
			p.runTest(t, func() {
				p.deliver()
				for i := first; i < len(orders); i += len(l.payers) {
					if orders[i].once {
						p.resetProxies()
						p.settle(orders[i])
					}
				}
			})
		})
	}
	payers.Wait()
}

// saveSnapshot takes the snapshot for restoreAndCheck.
func (l *ledger) saveSnapshot(t *testing.T) {
	l.snapshot = filepath.Join(t.TempDir(), "backup.db")
	l.update(func() { l.saved = l.tick() })
	require.Must(l.fencelock(t.Context(), "root", "snapshot", "save", l.snapshot))(t)
}

// restoreAndCheck replaces the cluster with one member that is restored from the snapshot. The same clients send it every request again.
func (l *ledger) restoreAndCheck(t *testing.T) {
	l.cluster.close()
	dir := t.TempDir()
	require.Must(l.fencelock(t.Context(), "root", "snapshot", "restore", l.snapshot, "--data-dir", filepath.Join(dir, "data")))(t)

	address := func() string { return fmt.Sprint("127.0.0.1:", require.Must(port.Free())(t)) }
	endpoint, peer, files := address(), address(), l.cluster.memberFiles()
	args := []string{"--peers", peer, "--name", peer, "--listen-client", endpoint}
	args = append(args, "--client-cert", files+".pem", "--client-key", files+".key")
	member := require.Must(servers.RunMemberAt(servers.Place{Folder: dir, Args: args}, l.binary))(t)
	l.cluster = &cluster{
		HTTP: []string{"https://" + member.Addr()}, Endpoints: []string{endpoint}, CA: l.cluster.CA, members: []*servers.Server{member},
	}
	t.Cleanup(l.cluster.close)
	l.connect(t)

	restored := l.tick()
	l.listings = []listing{l.read(t)}
	for _, lt := range l.everybody() {
		for _, p := range lt.proxies {
			require.NoError(t, p.setTarget(l.targets(lt.language)[0]))
		}
	}
	l.sendAgain(t, l.orders)
	l.listings = append(l.listings, l.read(t))
	l.restoredFrom(l.saved, restored).check(t)
	l.checkTotals(t)

	outcomes := map[outcome]int{}
	for _, o := range l.orders {
		if o.once {
			outcomes[o.calls[len(o.calls)-1].outcome]++
		}
	}
	t.Log("after the restore, the requests had these outcomes:", outcomes)
	if t.Failed() {
		t.FailNow()
	}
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

// checkOutcomes checks how often each transfer was applied, which is the version that etcd keeps for its record.
func (l *ledger) checkOutcomes(t *testing.T) {
	applied := map[string]int64{}
	for _, r := range l.read(t) {
		applied[ledgerSpace.Record(r.Lock, r.Key)] = r.version
	}

	outcomes := map[outcome]int{}
	for _, p := range l.payments {
		var want int64
		got := applied[ledgerSpace.Record(p.source, fmt.Sprint("sent/", p.amount))]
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
