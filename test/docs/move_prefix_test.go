//go:build long

package docs

import (
	"bytes"
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/filefence"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/remote"
	"github.com/fencelock/fencelock/internal/test/docpage"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/test/internal/program"
)

const (
	movePage     = "../../docs/operations/move-prefix.md"
	movePassword = "secret" // of every user
)

// runbook runs the commands of docs/operations/move-prefix.md. It replaces only addresses, the data directory and TOKEN.
type runbook struct {
	t        *testing.T
	page     *docpage.Page
	dir      string // the working directory, which all hosts share
	old, new program.Cluster
	clients  []*client.Client
}

// newRunbook starts the old cluster, with the users that the page names.
func newRunbook(t *testing.T) *runbook {
	r := &runbook{t: t, dir: t.TempDir(), old: program.NewCluster(t), new: program.NewCluster(t)}
	r.page = docpage.Parse(strings.NewReplacer(
		"a.example:2379,b.example:2379,c.example:2379", r.old.EndpointList(),
		"d.example:2379,e.example:2379,f.example:2379", r.new.EndpointList(),
	).Replace(require.File(t, movePage)))

	for _, member := range []*program.Process{r.old.StartMember(t, 0), r.old.StartMember(t, 1), r.old.StartMember(t, 2)} {
		member.AwaitLine(t, "ready ")
	}
	r.shell(`export FENCELOCK_CLIENT_ENDPOINTS=$OLD FENCELOCK_NEW_PASSWORD=$FENCELOCK_CLIENT_PASSWORD
		unset FENCELOCK_CLIENT_USER FENCELOCK_CLIENT_PASSWORD
		fencelock auth user add root
		fencelock auth grant billing --prefix orders/
		fencelock auth grant analytics --prefix reports/
		fencelock auth enable`)
	return r
}

// shell runs commands as root, with the page's variables, and returns their output. All must succeed.
func (r *runbook) shell(commands string) string {
	r.t.Helper()
	ctx, cancel := context.WithTimeout(r.t.Context(), program.Timeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "sh", "-ec", r.page.Blocks(r.t, "Move a prefix", 1)[0]+commands)
	cmd.Dir, cmd.WaitDelay = r.dir, time.Second
	cmd.Env = []string{
		"PATH=" + program.Dir() + ":" + os.Getenv("PATH"),
		"FENCELOCK_CLIENT_USER=root", "FENCELOCK_CLIENT_PASSWORD=" + movePassword, "FENCELOCK_CLIENT_REQUEST_TIMEOUT=30s",
	}

	out, err := cmd.CombinedOutput()
	if err != nil {
		r.t.Fatalf("%s: %v\n%s", commands, err, out)
	}
	return string(out)
}

// step runs a section that has one block of commands.
func (r *runbook) step(title string) string {
	r.t.Helper()
	return r.shell(r.page.Blocks(r.t, title, 1)[0])
}

// restore runs step 4. The members share a host, so restore also gives each of them its name and its client address.
func (r *runbook) restore() (members []*program.Process) {
	r.t.Helper()
	blocks := r.page.Blocks(r.t, "4.", 2)
	peers := []string{clustertest.FreeAddress(r.t), clustertest.FreeAddress(r.t), clustertest.FreeAddress(r.t)}
	dirs := []string{r.t.TempDir(), r.t.TempDir(), r.t.TempDir()}
	onHost := func(i int, command string) string {
		return strings.NewReplacer("/var/lib/fencelock", dirs[i],
			"d.example:2380", peers[0], "e.example:2380", peers[1], "f.example:2380", peers[2]).Replace(command)
	}

	printed := regexp.MustCompile("fencelock snapshot restore .*").FindString(r.shell(onHost(0, blocks[0])))
	printed = strings.NewReplacer("FILE", "move.db", "DIR", "/var/lib/fencelock").Replace(printed)
	r.shell(onHost(1, printed))
	r.shell(onHost(2, printed))

	for i, peer := range peers {
		args := append(strings.Fields(onHost(i, blocks[1]))[1:], "--name", peer, "--listen-client", r.new.Endpoints[i])
		members = append(members, program.Start(r.t, args...))
	}
	for _, member := range members {
		member.AwaitLine(r.t, "ready ")
	}
	return members
}

func (r *runbook) connect(user string, at program.Cluster) (*client.Client, error) {
	c, err := client.New(client.Config{
		Endpoints: at.Endpoints[:], Username: user, Password: movePassword, TTL: program.Timeout, RequestTimeout: program.Timeout / 2,
	})
	if err == nil {
		r.clients = append(r.clients, c)
	}
	return c, err
}

func (r *runbook) client(user string, at program.Cluster) *client.Client {
	r.t.Helper()
	c, err := r.connect(user, at)
	require.NoError(r.t, err)
	return c
}

// closeClients has to be deferred: by the time of t.Cleanup the members are gone, and Close would wait for them.
func (r *runbook) closeClients() {
	for _, c := range r.clients {
		_ = c.Close() // fails for clients that have lost their rights
	}
}

// tryLock returns the error that a new client gets when it asks for a lock.
func (r *runbook) tryLock(user, name string, at program.Cluster) error {
	c, err := r.connect(user, at)
	if err == nil {
		_, err = c.TryLock(r.t.Context(), name)
	}
	return err
}

func wantError(t *testing.T, what string, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Errorf("%s: got %v, want %v", what, got, want)
	}
}

// writeToken takes a lock, stores its token in the record "token", and unlocks. It returns the token if the
// write was acknowledged.
func writeToken(ctx context.Context, locks *client.Session, name string) (written fencing.Token, err error) {
	err = locks.Do(ctx, name, func(ctx context.Context, l *client.Lock) error {
		_, err := l.KV().Put(ctx, "token", []byte(l.Token().String()))
		if err == nil {
			written = l.Token()
		}
		return err
	})
	return written, err
}

func TestMovePrefix(t *testing.T) {
	t.Parallel()
	r, ctx := newRunbook(t), t.Context()
	defer r.closeClients()

	// The prefix reports/ stays at the old cluster. Its client holds a lock throughout, and writes after each step.
	analytics := r.client("analytics", r.old)
	report, err := analytics.Lock(ctx, "reports/daily")
	require.NoError(t, err)
	undisturbed := func() {
		t.Helper()
		_, err := report.KV().Put(ctx, "state", []byte("running"))
		require.NoError(t, err)
		require.NoError(t, analytics.Do(ctx, "reports/hourly", func(context.Context, *client.Lock) error { return nil }))
	}
	undisturbed()

	// Nobody stops the clients of orders/. They have a hold, a permit, and a lock with a fenced file, and one session keeps writing.
	forgotten := r.client("billing", r.old)
	session := func(ttl time.Duration) *client.Session {
		s, err := forgotten.NewSession(ctx, ttl)
		require.NoError(t, err)
		return s
	}
	hold, err := remote.Acquire(ctx, core.Of(forgotten), remote.Request{Name: "orders/migration", TTL: 24 * time.Hour})
	require.NoError(t, err)
	file, err := filefence.New(filefence.Config{Path: filepath.Join(t.TempDir(), "ledger"), Guard: "orders/ledger"})
	require.NoError(t, err)
	permit, err := session(8*time.Second).Semaphore("orders/uploads", 2).Acquire(ctx, client.Options{}) // outlasts the locks
	require.NoError(t, err)
	oldLock, err := session(5*time.Second).Lock(ctx, "orders/ledger")
	require.NoError(t, err)
	require.NoError(t, file.Write(ctx, oldLock.Sequencer(), []byte("old")))

	// A declined request leaves an ID, and no record.
	decline := func(c *client.Client) kv.Outcome {
		req := kv.Request{ID: "/@seal/1/@/", Lock: "orders/lock/18", Remember: time.Hour}
		fn := func(context.Context, kv.Txs) ([]byte, error) { return []byte("declined"), nil }
		return require.Must(c.UpdateOnce(ctx, []string{req.Lock}, req, fn))(t)
	}
	decline(r.client("billing", r.old))

	busy := session(5 * time.Second)
	acknowledged, err := writeToken(ctx, busy, "orders/17")
	require.NoError(t, err)
	refused := make(chan struct{})
	go func() {
		defer close(refused)
		for err := error(nil); err == nil; {
			var token fencing.Token
			token, err = writeToken(ctx, busy, "orders/17")
			acknowledged = max(acknowledged, token)
		}
	}()

	if rights := r.step("1."); strings.Contains(rights, "orders/") || !strings.Contains(rights, "reports/") {
		t.Errorf("after step 1, got the rights\n%s\nwant one for reports/ and none for orders/", rights)
	}
	_, err = remote.Renew(ctx, core.Of(forgotten), hold.ID, 0)
	wantError(t, "renew a hold after step 1", err, rpctypes.ErrPermissionDenied)
	undisturbed()

	r.shell(strings.ReplaceAll(r.page.Blocks(t, "2.", 1)[0], "TOKEN", hold.Token.String()))
	wantError(t, "the lock after step 2", oldLock.Err(), client.ErrLost)
	wantError(t, "the permit after step 2", permit.Err(), client.ErrLost)
	<-refused
	undisturbed()

	r.step("3.")
	r.restore()
	wantError(t, "the new cluster before step 6", r.tryLock("billing", "orders/17", r.new), rpctypes.ErrPermissionDenied)
	r.step("5.")
	r.step("6.")
	undisturbed()

	// Tokens are revisions, so the old cluster's revision is at least as high as every token that it has issued.
	oldLedger, err := r.client("root", r.old).Inspect(ctx, "orders/ledger")
	require.NoError(t, err)
	billing := r.client("billing", r.new)
	newLock, err := billing.TryLock(ctx, "orders/ledger")
	require.NoError(t, err)
	if int64(newLock.Token()) <= oldLedger.Revision {
		t.Errorf("got the token %v, want one above the old cluster's revision %d", newLock.Token(), oldLedger.Revision)
	}

	if content, err := file.Read(ctx, newLock.Sequencer()); err != nil || !bytes.Equal(content, []byte("old")) {
		t.Errorf("the new holder reads %q, %v; want what the old one wrote", content, err)
	}
	wantError(t, "the old holder's write to the file", file.Write(ctx, oldLock.Sequencer(), []byte("late")), client.ErrStale)
	require.NoError(t, file.Write(ctx, newLock.Sequencer(), []byte("new")))

	r.step("7.")
	undisturbed()

	// The new cluster has the last acknowledged write, or a later one whose outcome was unknown. It also has the semaphore's limit.
	record, err := billing.Peek(ctx, "orders/17", "token")
	require.NoError(t, err)
	if got, _ := strconv.ParseInt(string(record.Value), 10, 64); got < int64(acknowledged) {
		t.Errorf("got the record %q, want at least %v", record.Value, acknowledged)
	}
	if uploads, err := billing.InspectSemaphore(ctx, "orders/uploads"); err != nil || uploads.Permits != 2 {
		t.Errorf("got the semaphore %+v, %v; want the limit 2", uploads, err)
	}
	if got := decline(billing); !got.Repeat || string(got.Result) != "declined" {
		t.Errorf("a request of the old cluster: got %+v, want a repeat of its decline", got)
	}
	if usage := r.shell("fencelock store usage --endpoints $NEW"); strings.Contains(usage, "reports/") {
		t.Errorf("the new cluster still has reports/:\n%s", usage)
	}

	_, err = remote.Renew(ctx, core.Of(billing), hold.ID, 0)
	wantError(t, "renew the old hold at the new cluster", err, client.ErrNotHeld)
	_, err = remote.Acquire(ctx, core.Of(billing), remote.Request{Name: "orders/migration", TTL: time.Hour})
	require.NoError(t, err)

	// Clients at the wrong cluster are refused.
	_, err = forgotten.Lock(ctx, "orders/17")
	wantError(t, "a forgotten client's Lock", err, rpctypes.ErrPermissionDenied)
	err = forgotten.Update(ctx, "orders/17", func(_ context.Context, tx kv.Tx) error { return tx.Put("token", nil) })
	wantError(t, "a forgotten client's Update", err, rpctypes.ErrPermissionDenied)
	_, err = forgotten.Semaphore("orders/uploads", 2).Acquire(ctx, client.Options{})
	wantError(t, "a forgotten client's permit", err, rpctypes.ErrPermissionDenied)
	wantError(t, "a forgotten client that restarts", r.tryLock("billing", "orders/17", r.old), rpctypes.ErrPermissionDenied)
	wantError(t, "reports/ at the new cluster", r.tryLock("analytics", "reports/daily", r.new), rpctypes.ErrAuthFailed)

	// It is too late to go back: the fence refuses even the old cluster's latest tokens.
	r.step("Going back")
	tooLate, err := forgotten.Lock(ctx, "orders/ledger")
	require.NoError(t, err)
	wantError(t, "a write after going back too late", file.Write(ctx, tooLate.Sequencer(), []byte("late")), client.ErrStale)

	if blocks := r.page.Unused(); len(blocks) > 0 {
		t.Errorf("no test runs these blocks of the page: %q", blocks)
	}
}

// Until step 6, the move can be called off.
func TestMoveCalledOff(t *testing.T) {
	t.Parallel()
	r, ctx := newRunbook(t), t.Context()
	defer r.closeClients()
	billing := r.client("billing", r.old)
	put := func(_ context.Context, tx kv.Tx) error { return tx.Put("state", []byte("paid")) }
	require.NoError(t, billing.Update(ctx, "orders/17", put))

	r.step("1.")
	r.step("3.")
	members := r.restore()
	r.step("5.")
	for _, member := range members {
		member.Stop(t, syscall.SIGKILL)
	}
	r.step("Going back")

	l, err := billing.Lock(ctx, "orders/17")
	require.NoError(t, err)
	if record, err := l.KV().Get(ctx, "state"); err != nil || string(record.Value) != "paid" {
		t.Errorf("got the record %q, %v; want paid", record.Value, err)
	}
}
