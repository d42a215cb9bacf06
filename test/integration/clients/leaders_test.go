//go:build system

package main

import (
	"context"
	"database/sql"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/netfault"
	"github.com/fencelock/fencelock/internal/test/port"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/servers"
)

// The requests with which a client of PostgreSQL begins each stage of a leader's work.
const (
	atConnect = `user\x00postgres`
	atFence   = `\.advance`
	atWrite   = `UPDATE accounts`
	atCommit  = `(?i)commit\x00`
)

// leaderFaults is the table that every recipe runs through. Each row starts several processes for each language, so
// only the quick ones belong to the system set.
var leaderFaults = []struct {
	name   string
	run    func(*election)
	quick  bool
	except []string // the recipes that the row does not apply to
}{
	{name: "a silent connect", run: silentDatabase(atConnect)},
	{name: "a silent fence", run: silentDatabase(atFence)},
	{name: "a silent write", run: silentDatabase(atWrite), quick: true},
	{name: "a silent commit", run: silentDatabase(atCommit)},
	{name: "a silent connect without a standby", run: silentDatabaseAlone(atConnect)},
	// For Python, see "Locks and sessions" in docs/reference/limits.md.
	{name: "a silent write without a standby", run: silentDatabaseAlone(atWrite), except: []string{"Python"}},
	{name: "an error of the work", run: failingWork},
	{name: "an outage at the start", run: outageAtStart},
	{name: "a lost lock", run: lostLeadership},
	{name: "a healthy standby and SIGTERM", run: healthyStandby, quick: true},
	{name: "a standby whose wait ends", run: patientStandby, except: []string{"Go", "JavaScript"}},
}

func TestLeaders(t *testing.T) { testLeaders(t, true) }

func testLeaders(t *testing.T, quick bool) {
	t.Parallel()

	// The languages mostly wait, so they run side by side without taking the places of other parallel tests.
	var running sync.WaitGroup
	for _, recipe := range leaderRecipes {
		running.Go(func() {
			t.Run(recipe.name, func(t *testing.T) {
				for _, fault := range leaderFaults {
					if fault.quick == quick && !slices.Contains(fault.except, recipe.name) {
						t.Run(fault.name, func(t *testing.T) { fault.run(newElection(t, recipe)) })
					}
				}
			})
		})
	}
	running.Wait()
}

// The leader's connection goes silent, and its driver never gives up. The limits must free both of its locks.
func silentDatabase(stage string) func(*election) {
	return func(e *election) {
		changes := []edits{e.recipe.shortLimits, e.recipe.noTimeouts, e.recipe.shortShutdown}
		hung := e.startUntilSilent(stage, changes...)
		e.start(changes...)
		e.awaitWork()

		account, err := e.observer.Lock(e.bounded(), "accounts/42")
		require.NoError(e, err)
		require.NoError(e, account.Unlock(e.Context()))
		hung.terminate()
	}
}

// With no replica to take over, the hung one has to come back.
func silentDatabaseAlone(stage string) func(*election) {
	return func(e *election) {
		e.startUntilSilent(stage, e.recipe.shortLimits, e.recipe.shortTimeouts)
		e.awaitWork()
	}
}

func failingWork(e *election) {
	failing := e.start(e.recipe.failingWork)
	e.await("it fails in a second term", func() bool { return strings.Count(failing.log(), e.recipe.complaint) >= 2 })
	e.wantText("the log", failing.log(), ownError)

	e.start()
	e.awaitWork()
	e.resign(failing)
}

func outageAtStart(e *election) {
	grpc, web := netfault.New(e, e.endpoint), netfault.New(e, e.member.Addr())
	grpc.Refuse()
	web.Refuse()
	command := e.recipe.command(e.T, e.recipe.shortLimits)
	startReplica(e.T, command, e.variables(grpc.Addr(), web.Addr(), e.rig.postgres.Addr())...)

	used := web
	if e.recipe.name == "Go" {
		used = grpc
	}
	require.NoError(e, used.AwaitConnections(e.bounded(), 3))
	used.Pass()
	e.awaitWork()
}

// The test itself succeeds the leader, whose lock an operator breaks.
func lostLeadership(e *election) {
	former := e.start()
	e.awaitWork()

	var successor *client.Lock
	acquired := make(chan error, 1)
	go func() {
		var err error
		successor, err = e.observer.Lock(e.bounded(), e.recipe.lock)
		acquired <- err
	}()
	require.NoError(e, e.observer.Break(e.Context(), e.awaitStandby().Holders[0], "a drill"))
	require.NoError(e, <-acquired)

	if !e.recipe.fencesLeader { // it may write until it notices the loss
		e.awaitStandby()
	}
	require.NoError(e, e.fence.Do(successor.Context(), e.db, e.recipe.lock, func(*sql.Tx) error { return nil }))
	e.makeWorkDue()
	e.awaitStandby()
	if e.workIsDone() {
		e.Fatal("the former leader has written after its successor")
	}
	if former.log() == "" {
		e.Error("the loss was not logged")
	}

	require.NoError(e, successor.Unlock(e.Context()))
	e.awaitWork()
}

// The recipe runs without any change. Of its three replicas, first a standby stops, and then the leader.
func healthyStandby(e *election) {
	leader := e.start()
	e.awaitWork()
	standby := e.start()
	term := e.awaitStandby().Holders[0].Token
	e.wantNoAlert()

	e.resign(standby)
	if info := e.inspect(); len(info.Waiters) > 0 || len(info.Holders) != 1 || info.Holders[0].Token != term {
		e.Fatalf("got %+v after the standby has stopped, want only the leader", info)
	}

	e.start()
	e.awaitStandby()
	e.resign(leader)
	if holders := e.inspect().Holders; len(holders) > 0 && holders[0].Token == term {
		e.Fatal("the leader has exited without resigning")
	}
	e.makeWorkDue()
	e.awaitWork()
}

// A standby whose wait ends queues up again, and keeps quiet about it.
func patientStandby(e *election) {
	e.start()
	e.awaitWork()
	standby := e.start(e.recipe.shortWait)
	first := e.awaitStandby().Waiters[0].Token
	e.await("the standby waits again", func() bool { return e.awaitStandby().Waiters[0].Token != first })
	e.wantNoAlert()
	e.resign(standby)
	if log := standby.log(); log != "" {
		e.Errorf("got this log of the standby, want none:\n%s", log)
	}
}

// election is one run of a recipe. It has a member and a database of its own, so the recipe keeps its names.
type election struct {
	*testing.T
	recipe   leaderRecipe
	rig      *rig
	member   *servers.Server // its address is that of the HTTP API
	endpoint string
	metrics  string
	observer *client.Client
	database string
	db       *sql.DB
	fence    *sqlfence.Fence
}

func newElection(t *testing.T, recipe leaderRecipe) *election {
	t.Helper()
	r := sharedRig(t)
	address := func() string { return fmt.Sprint("127.0.0.1:", require.Must(port.Free())(t)) }
	e := &election{T: t, recipe: recipe, rig: r, endpoint: address(), metrics: address(), database: "bank" + r.nextID()}

	flags := []string{"--listen-client", e.endpoint, "--listen-peer", address(), "--listen-metrics", e.metrics}
	e.member = require.Must(servers.RunMember(r.binary, flags...))(t)
	t.Cleanup(e.member.Remove)
	cfg := client.Config{Endpoints: []string{e.endpoint}, TTL: testTimeout, RequestTimeout: testTimeout}
	e.observer = require.Must(client.New(cfg))(t)
	t.Cleanup(func() { _ = e.observer.Close() })

	require.NoError(t, r.postgres.CreateDatabase(e.database))
	e.db = require.Must(sql.Open("pgx", r.postgres.DSN(e.database)))(t)
	t.Cleanup(func() { _ = e.db.Close() })
	e.fence = require.Must(sqlfence.New(sqlfence.Config{Dialect: sqlfence.PostgreSQL}))(t)

	protect := e.fencelock("sql postgresql --protect accounts --guard accounts/ --column id --only balance")
	_, err := e.db.Exec(`CREATE TABLE accounts (id int PRIMARY KEY, balance int, fees_due int);
		INSERT INTO accounts VALUES (42, 0, 5);` + protect)
	require.NoError(t, err)
	return e
}

// variables returns the environment of a replica that uses these addresses.
func (e *election) variables(endpoint, web, postgres string) []string {
	return []string{
		"FENCELOCK_CLIENT_ENDPOINTS=" + endpoint,
		"FENCELOCK_HTTP=http://" + web,
		fmt.Sprintf("DATABASE_URL=postgresql://%s/%s?user=postgres&sslmode=disable", postgres, e.database),
	}
}

func (e *election) start(changes ...edits) *replica {
	e.Helper()
	command := e.recipe.command(e.T, changes...)
	return startReplica(e.T, command, e.variables(e.endpoint, e.member.Addr(), e.rig.postgres.Addr())...)
}

// startUntilSilent starts a replica, and returns when one of its connections to the database has gone silent.
func (e *election) startUntilSilent(stage string, changes ...edits) *replica {
	e.Helper()
	link := netfault.New(e, e.rig.postgres.Addr())
	silent := link.ForgetAt(regexp.MustCompile(stage))
	r := startReplica(e.T, e.recipe.command(e.T, changes...), e.variables(e.endpoint, e.member.Addr(), link.Addr())...)

	select {
	case <-silent:
	case <-time.After(testTimeout):
		e.Fatalf("the leader has sent no request that matches %s", stage)
	}
	return r
}

// resign stops a replica with SIGTERM.
func (e *election) resign(r *replica) {
	e.Helper()
	if got := r.terminate(); got != e.recipe.exitCode {
		e.Errorf("got the exit code %d after SIGTERM, want %d", got, e.recipe.exitCode)
	}
}

func (e *election) makeWorkDue() {
	e.Helper()
	_, err := e.db.Exec("BEGIN; SELECT fencelock.bypass(); UPDATE accounts SET balance = 0, fees_due = 5; COMMIT")
	require.NoError(e, err)
}

// workIsDone reports whether a leader has topped the account up or, in Go, charged its fees.
func (e *election) workIsDone() (done bool) {
	e.Helper()
	require.NoError(e, e.db.QueryRow("SELECT balance <> 0 FROM accounts").Scan(&done))
	return done
}

func (e *election) awaitWork() {
	e.Helper()
	e.await("a leader does the work", e.workIsDone)
}

func (e *election) inspect() client.LockInfo {
	e.Helper()
	return require.Must(e.observer.Inspect(e.Context(), e.recipe.lock))(e)
}

// awaitStandby waits until the election has a leader and a standby, and returns them.
func (e *election) awaitStandby() (info client.LockInfo) {
	e.Helper()
	e.await("there is a standby", func() bool {
		info = e.inspect()
		return len(info.Holders) == 1 && len(info.Waiters) == 1
	})
	return info
}

// wantNoAlert checks what an operator sees of a standby. The alerts on ages fire only after minutes or days, so the
// ages must not grow at all. The leader's lock on the account has an age too, but it is held only for moments.
func (e *election) wantNoAlert() {
	e.Helper()
	want := []string{
		"fencelock_waiters 1",
		"fencelock_locks_stuck 0",
		"fencelock_breaks_total 0",
		"fencelock_oldest_waiter_age_seconds 0",
		"fencelock_oldest_claim_age_seconds 0",
	}
	e.await(fmt.Sprintf("the metrics are %q", want), func() bool {
		lines := strings.Split(e.get(e.metrics+"/metrics"), "\n")
		return !slices.ContainsFunc(want, func(line string) bool { return !slices.Contains(lines, line) })
	})

	e.await("the console shows the standby", func() bool {
		return strings.Contains(e.get(e.member.Addr()), "Elected, 1 on standby")
	})
	e.wantText("the list of locks", e.fencelock("locks --endpoints "+e.endpoint+" --request-timeout 60s"), " leader ")
}

func (e *election) get(address string) string {
	e.Helper()
	request := require.Must(http.NewRequestWithContext(e.bounded(), http.MethodGet, "http://"+address, nil))(e)
	response := require.Must(http.DefaultClient.Do(request))(e)
	defer response.Body.Close()
	return string(require.Must(io.ReadAll(response.Body))(e))
}

func (e *election) fencelock(args string) string {
	e.Helper()
	return string(require.Must(exec.CommandContext(e.bounded(), e.rig.binary, strings.Fields(args)...).Output())(e))
}

func (e *election) wantText(what, got, want string) {
	e.Helper()
	if !strings.Contains(got, want) {
		e.Errorf("%s: got %q, want it to contain %q", what, got, want)
	}
}

func (e *election) await(what string, holds func() bool) {
	e.Helper()
	require.Eventually(e, testTimeout, 100*time.Millisecond, what, holds)
}

func (e *election) bounded() context.Context {
	ctx, cancel := context.WithTimeout(e.Context(), testTimeout)
	e.Cleanup(cancel)
	return ctx
}
