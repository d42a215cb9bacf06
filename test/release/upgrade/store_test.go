//go:build release && linux

package upgrade

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/test/require"
)

// The new version opens the data directories of every release, with their history, and restores its snapshots.
func TestStoredClusterOpens(t *testing.T) {
	current := compile(t, "new", root)
	for _, release := range releases(t) {
		t.Run(release, func(t *testing.T) { checkStoredCluster(t, release, current) })
	}
}

func checkStoredCluster(t *testing.T, release string, current *build) {
	previous := buildRelease(t, release)
	c := startCluster(t, previous)
	if release != firstRelease {
		storeRequestID(t, c, previous)
	}
	s := fillStore(t, c, previous)

	histories := map[*member][]event{}
	for _, m := range c.members {
		require.Eventually(t, testTimeout, 100*time.Millisecond, "the history ends with the job", func() bool {
			histories[m] = readHistory(t, c, m, previous)
			return slices.ContainsFunc(histories[m], func(e event) bool { return e["lock"] == jobName && e["kind"] == "released" })
		})
	}

	folder := t.TempDir()
	saved, salvaged := filepath.Join(folder, "saved.db"), filepath.Join(folder, "salvaged.db")
	previous.run(t, c, "snapshot", "save", saved)

	// All members stop first, so that the new ones have nothing but their directories.
	c.stop(t)
	current.run(t, c, "snapshot", "save", salvaged, "--from-dir", c.members[0].dir)
	c.start(t, current)
	check := func(t *testing.T) {
		s.check(t, c, current)
		if release != firstRelease {
			checkRequestID(t, c, current)
		}
	}

	t.Run("which cluster", func(t *testing.T) {
		upgraded := filepath.Join(folder, "upgraded.db")
		current.run(t, c, "snapshot", "save", upgraded)
		previous.run(t, c, "snapshot", "verify", upgraded)

		want := identify(t, c, current, "status")
		for _, file := range []string{upgraded, saved, salvaged} {
			got := identify(t, c, current, "snapshot", "verify", file)
			unrecorded := got.ID == "" && file != upgraded && (release == firstRelease || release == secondRelease)
			if (got.ID != want.ID && !unrecorded) || !maps.Equal(got.members(), want.members()) {
				t.Errorf("%s: got %v, want %v", filepath.Base(file), got, want)
			}
		}
	})

	t.Run("data directories", func(t *testing.T) {
		for m, want := range histories {
			got := readHistory(t, c, m, current)
			if len(got) < len(want) || !slices.EqualFunc(got[:len(want)], want, event.includes) {
				t.Errorf("member %s: got the history\n%v\nwant it to begin with\n%v", m.peer, got, want)
			}
			labeled := event{"lock": "deploy", "labels": map[string]any{"ticket": "Zoë-42"}}
			if release != firstRelease && !slices.ContainsFunc(got, func(e event) bool { return e.includes(labeled) }) {
				t.Errorf("member %s: got the history\n%v\nwant it to have %v", m.peer, got, labeled)
			}
		}

		current.run(t, c, "check", s.hold)
		check(t)
	})
	c.stop(t)

	for name, snapshot := range map[string]string{"an old snapshot": saved, "a snapshot of an old directory": salvaged} {
		t.Run(name, func(t *testing.T) {
			current.run(t, c, "snapshot", "verify", snapshot)
			floor := fmt.Sprint(time.Now().UnixMicro())
			for _, m := range c.members {
				require.NoError(t, os.RemoveAll(m.dir))
				current.run(t, c, "snapshot", "restore", snapshot, "--data-dir", m.dir, "--token-floor", floor)
			}

			c.start(t, current)
			defer c.stop(t)
			check(t)
		})
	}
}

// identity is what "status" and "snapshot verify" both say of a cluster.
type identity struct {
	ID      string `json:"cluster_id"`
	Members []struct{ ID, Name string }
}

func identify(t *testing.T, c *cluster, b *build, args ...string) (i identity) {
	t.Helper()
	require.NoError(t, json.Unmarshal([]byte(b.run(t, c, append(args, "-o", "json")...)), &i))
	return i
}

// members returns the members' names by their IDs.
func (i identity) members() map[string]string {
	names := map[string]string{}
	for _, m := range i.Members {
		names[m.ID] = m.Name
	}
	return names
}

// stored is what the old version has left in a cluster.
type stored struct {
	broken  string // the sequencer that wrote the records, and was then broken
	hold    string // the sequencer of a hold, which a restore ends
	records string // as "kv list" prints them
}

const (
	accountLock = "accounts/42"
	jobName     = "jobs/invoices"
	jobTick     = "2026-01-31T02:00:00Z"
)

func fillStore(t *testing.T, c *cluster, b *build) stored {
	t.Helper()
	s := stored{broken: b.run(t, c, "acquire", accountLock, "--ttl", "1h", "--reason", "writes the records")}
	for key, value := range samples {
		cmd := b.command(t.Context(), c, "kv", "put", accountLock, key, "-", "--sequencer", s.broken)
		cmd.Stdin = strings.NewReader(value)
		require.Must(output(cmd))(t)
	}
	b.run(t, c, "kv", "del", accountLock, "deleted", "--sequencer", s.broken)
	b.run(t, c, "break", accountLock, "--token", tokenOf(t, s.broken).String(), "--reason", "hung", "--yes")

	s.records = b.run(t, c, "kv", "list", accountLock, "--peek", "--output", "json")
	if got, want := len(parseRecords(t, s.records)), len(samples)-1; got != want {
		t.Fatalf("got %d records, want %d: %s", got, want, s.records)
	}

	s.hold = b.run(t, c, "acquire", "maintenance", "--ttl", "1h", "--reason", "outlasts the upgrade")
	b.run(t, c, "lock", "deploy", "--label", "ticket=Zoë-42", "--", "true")
	b.run(t, c, "once", jobName, "--tick", jobTick, "--", "true")
	return s
}

// check checks that the records are whole, that their former holder is refused, and that the job's tick does not run again.
func (s stored) check(t *testing.T, c *cluster, b *build) {
	t.Helper()
	const exitNotHeld = 3
	late := b.command(t.Context(), c, "kv", "put", accountLock, "json", "stale data", "--sequencer", s.broken)
	if _, err := output(late); late.ProcessState.ExitCode() != exitNotHeld {
		t.Errorf("a write of the former holder: got %v, want exit code %d", err, exitNotHeld)
	}

	records := b.run(t, c, "kv", "list", accountLock, "--peek", "--output", "json")
	if !reflect.DeepEqual(parseRecords(t, records), parseRecords(t, s.records)) {
		t.Errorf("got the records %s, want %s", records, s.records)
	}

	if out := b.run(t, c, "once", jobName, "--tick", jobTick, "--", "echo", "ran again"); strings.Contains(out, "ran again") {
		t.Error("the job's tick has run again, want it skipped")
	}

	next := b.run(t, c, "acquire", accountLock, "--ttl", "1m", "--reason", "the next holder")
	if tokenOf(t, next) <= tokenOf(t, s.hold) {
		t.Errorf("got %s, want a token above that of %s", next, s.hold)
	}
	b.run(t, c, "kv", "put", accountLock, "json", "new data", "--sequencer", next)
}

type record struct {
	Key, Value, Encoding string
	Revision             json.Number
}

func parseRecords(t *testing.T, text string) (records []record) {
	t.Helper()
	require.NoError(t, json.Unmarshal([]byte(text), &records))
	return records
}

func tokenOf(t *testing.T, sequencer string) fencing.Token {
	t.Helper()
	return require.Must(fencing.ParseSequencer(sequencer))(t).Token
}

// event is a line of a member's history. Its time is when that member saw it, so it cannot be recovered from the store.
type event map[string]any

// includes reports whether e has all the fields of old. A new version may add fields.
func (e event) includes(old event) bool {
	merged := maps.Clone(e)
	maps.Copy(merged, old)
	return reflect.DeepEqual(merged, e)
}

// readHistory returns the events of all locks that a member has recorded, oldest first.
func readHistory(t *testing.T, c *cluster, m *member, b *build) (events []event) {
	t.Helper()
	for line := range strings.Lines(b.run(t, c, "history", "--endpoints", m.client, "--output", "json")) {
		var e event
		require.NoError(t, json.Unmarshal([]byte(line), &e))
		if e["lock"] != nil {
			events = append(events, e)
		}
	}
	return events
}
