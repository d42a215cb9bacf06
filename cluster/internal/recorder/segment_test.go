package recorder

import (
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/history"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

func TestLinesAreJSON(t *testing.T) {
	at := time.Date(2026, 12, 25, 14, 5, 0, 70e6, time.UTC)
	for _, text := range []string{"a<b", `a<"b\`, "a<ü\u2028", "a<\n\x00" + `,"lock":"b"`} {
		want := history.Event{
			Time: at, Revision: 1 << 52, Kind: history.Broken, Late: true, Namespace: text, Lock: text, Mode: keys.Shared, Token: 7,
			Owner: text, Acquired: at.Add(-time.Hour), AcquiredLate: true, Waiting: true, User: text, By: text, Reason: text,
			Action: text, Detail: text, Performed: at.Add(-time.Minute),
		}
		written := appendLine(nil, want)
		var got history.Event
		require.NoError(t, json.Unmarshal(written, &got))
		l, ok := parseLine(written)
		if !reflect.DeepEqual(got, want) || !ok || !l.late || l.point() != (history.Point{Revision: want.Revision, Time: at}) {
			t.Errorf("%s: got %+v and %+v, want %+v", written, got, l, want)
		}

		for prefix, want := range map[string]bool{"a<": true, text: true, "b": false} {
			mark := selectFor(history.Request{Subject: history.Subject{Prefix: prefix}}, nil).mark
			if got := strings.Contains(string(written), string(mark)); got != want {
				t.Errorf("%s: selected by the prefix %q: got %v, want %v", written, prefix, got, want)
			}
		}
	}
}

// appendLine writes every field that an event has, as encoding/json would.
func TestLinesAreThoseOfEncodingJSON(t *testing.T) {
	at := time.Date(2026, 12, 25, 14, 5, 0, 123e6, time.UTC)
	events := []history.Event{{Time: at}}
	for _, text := range []string{"a", `"`, `\`, "<ü\u2028\x7f", "\n", "\xff"} {
		var e history.Event
		for field, value := range reflect.ValueOf(&e).Elem().Fields() {
			switch value.Kind() {
			case reflect.String:
				value.SetString(field.Name + text)
			case reflect.Map:
				e.Labels = map[string]string{text: text}
			case reflect.Int, reflect.Int64:
				value.SetInt(7)
			case reflect.Bool:
				value.SetBool(true)
			default:
				if field.Name == "Permission" {
					e.Permission = keys.PermissionChange{Summary: text, From: "a", To: keys.Binary(text)}
				} else {
					value.Set(reflect.ValueOf(at))
				}
			}
		}
		events = append(events, e)
	}
	for _, e := range events {
		if got, want := string(appendLine(nil, e)), string(appendJSON(nil, e))+"\n"; got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

func TestAgeLimit(t *testing.T) {
	const day = 24 * time.Hour
	w := &writer{cfg: Config{Dir: t.TempDir(), Age: 30 * day, Size: 1 << 30}}
	defer w.close()
	w.at = history.Point{Revision: 1, Time: time.Now().Add(-40*day + time.Hour)}
	require.NoError(t, w.begin(nil))

	for range 39 {
		w.advance(w.at.Time.Add(day))
		require.NoError(t, w.maintain(func() []history.Event { return nil }))
	}

	all, err := listSegments(w.cfg.Dir)
	require.NoError(t, err)
	if age := time.Since(all[0].Time); len(all) != 31 || age < 30*day || age > 31*day {
		t.Errorf("got %d segments, the oldest of %v; want one for each of 30 days, and the one in which those begin", len(all), age)
	}
}

// put and del return changes of keys in the default namespace.
func put(revision int64, key, value string) change {
	kv := &mvccpb.KeyValue{Key: []byte("fencelock/" + key), Value: []byte(value), CreateRevision: revision, ModRevision: revision}
	return changeOf(kv)
}

func del(revision int64, key string) change {
	c := put(revision, key, "")
	c.deleted = true
	return c
}

func neverLate(int64) bool { return false }

func TestTracker(t *testing.T) {
	events := newTracker(nil, nil).apply([]change{
		put(2, "lock/a/@/1", ""), put(3, "lock/a/@/2", ""), put(4, "lock/a/@/3", ""),
		del(5, "lock/a/@/1"), del(5, "lock/a/@/2"), // the first waiter has never held
		put(6, "semaphore/s/@limit", "1"), put(7, "semaphore/s/@/1", ""), put(8, "semaphore/s/@/2", ""), put(9, "semaphore/s/@/3", ""),
		put(10, "semaphore/s/@limit", "2"),
		put(11, "semaphore/s/@limit", "1"),
		del(12, "semaphore/s/@/1"),
		del(13, "semaphore/s/@/2"),
		put(14, "kv/a/@/lock/b/@/1", ""), // a record
	}, time.Now(), neverLate)

	var got []string
	for _, e := range events {
		got = append(got, fmt.Sprintf("%d %s %v", e.Revision, e.Kind, e.Token))
	}
	want := "2 acquired 2, 5 ended 2, 5 acquired 4, 7 acquired 7, 10 acquired 8, 12 ended 7, 13 ended 8, 13 acquired 9"
	if strings.Join(got, ", ") != want {
		t.Errorf("got  %s\nwant %s", strings.Join(got, ", "), want)
	}
}

func TestTrackerFollowsRuns(t *testing.T) {
	const key = "kv/a/@/@run"
	run := func(token fencing.Token, outcome keys.Outcome) string {
		return string(keys.Run{Tick: time.Unix(int64(token), 0), Token: token, Outcome: outcome}.Encode())
	}

	// The member starts during a run, whose record is older than its claim.
	state := []change{put(1, key, run(2, keys.Running)), put(2, "lock/a/@/1", "")}
	events := newTracker(state, nil).apply([]change{
		put(3, key, run(2, keys.Failed)),
		put(4, key, run(2, keys.Succeeded)), // it has ended before
		put(5, "lock/a/@/2", ""),
		put(6, key, run(5, keys.Running)), put(7, key, run(5, keys.Succeeded)), // a waiter's
		put(8, key, "garbage"),
		del(9, "lock/a/@/1"),
		put(10, key, run(5, keys.Running)),
		del(11, "lock/a/@/2"),
		put(12, "lock/a/@/3", ""), put(13, key, run(12, keys.Running)), del(14, key), del(15, "lock/a/@/3"),
	}, time.Now(), neverLate)

	var got []string
	for _, e := range events {
		if e.Kind == history.Ran {
			got = append(got, fmt.Sprintf("%d: tick %d %s", e.Revision, e.Tick.Unix(), e.Outcome))
		}
	}
	if want := "3: tick 2 failed, 11: tick 5 interrupted"; strings.Join(got, ", ") != want {
		t.Errorf("got %q, want %s", got, want)
	}
}

// BenchmarkPair measures what a lock and its release cost each member, apart from reading and writing.
func BenchmarkPair(b *testing.B) {
	claim := keys.ClaimValue{
		Claimant: keys.Claimant{Owner: "worker-7.example:4242"},
		Mode:     keys.Exclusive,
		Since:    time.Now(),
		Seal:     "lock/busy/7",
	}.Encode()
	t := newTracker(nil, nil)
	var lines []byte
	for revision := int64(2); b.Loop(); revision += 2 {
		const key, seal = "lock/busy/7/@/0-1", "lock/busy/7/@seal/0/1"
		changes := []change{put(revision, seal, ""), put(revision, key, claim), put(revision+1, seal, ""), del(revision+1, key)}
		for _, e := range t.apply(changes, time.Now(), neverLate) {
			lines = appendLine(lines[:0], e)
		}
	}
}
