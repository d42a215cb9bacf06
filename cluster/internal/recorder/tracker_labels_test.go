package recorder

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/history"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

func labeled(labels map[string]string) string {
	return keys.ClaimValue{Claimant: keys.Claimant{Owner: "ann", Labels: labels}, Mode: keys.Exclusive}.Encode()
}

func TestLabelsStayWithinTheirLimit(t *testing.T) {
	many := map[string]string{}
	for i := range 5000 {
		many[fmt.Sprint("label-number-", i)] = ""
	}
	sets := []map[string]string{many}
	for _, letter := range []string{"x", "ü", `"`, "\x01", "<"} {
		for _, n := range []int{160, 165, 166, 495, 500, 990, 993, 995, 996, 997, 998, 999, 1000, 20_000} {
			text := strings.Repeat(letter, n)
			sets = append(sets, map[string]string{"a": text}, map[string]string{text: "a"}, map[string]string{"a": text, "b": text})
		}
	}

	for i, labels := range sets {
		labels["ticket"] = "INC-42"
		events := newTracker(nil, nil).apply([]change{
			put(2, "lock/a/@/1", ""), put(3, "lock/a/@/2", labeled(labels)), del(4, "lock/a/@/1"),
		}, time.Now(), neverLate)

		e := events[len(events)-1]
		if size := len(appendJSON(nil, e.Labels)); size > maxLabels || e.Labels["ticket"] != "INC-42" {
			t.Errorf("set %d: got %d bytes and the ticket %q, want at most %d and the short label", i, size, e.Labels["ticket"], maxLabels)
		}
		if got := len(e.Labels) + e.MoreLabels; got != len(labels) {
			t.Errorf("set %d: got %d labels that are kept or counted, want %d", i, got, len(labels))
		}
		if len(appendJSON(nil, labels)) <= maxLabels && !maps.Equal(e.Labels, labels) {
			t.Errorf("set %d: got %q, want all labels, since they fit", i, e.Labels)
		}
		for name, value := range e.Labels {
			if value != labels[name] && !strings.HasSuffix(value, "…") {
				t.Errorf("set %d: got %q, want the whole value or a mark", i, value)
			}
		}
	}
}

// A filter or the history's age limit can hide the acquisition, so a loss has the labels too.
func TestLossKeepsItsLabels(t *testing.T) {
	claim := labeled(map[string]string{"ticket": "INC-42", strings.Repeat("x", maxLabels): ""})
	space := require.Must(keys.NewSpace(""))(t)
	record := func(token fencing.Token) string {
		return strings.TrimPrefix(space.Break("a", false, token), "fencelock/")
	}
	events := newTracker(nil, nil).apply([]change{
		put(2, "lock/a/@/1", claim), put(3, "lock/a/@/2", claim), put(4, "lock/a/@/3", claim),
		del(5, "lock/a/@/2"), put(5, record(3), ""), // a waiter
		del(6, "lock/a/@/1"), put(6, record(2), ""),
		del(7, "lock/a/@/3"),
	}, time.Now(), neverLate)

	var got []string
	for _, e := range events {
		if e.Kind.Ends() {
			got = append(got, fmt.Sprint(e.Kind, " ", e.Labels["ticket"], " ", e.MoreLabels))
		}
	}
	if want := []string{"broken INC-42 1", "broken INC-42 1", "ended INC-42 1"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// The files have no labels, and the lock is still held.
func TestHolderFromOlderFilesGetsItsLabels(t *testing.T) {
	dir := t.TempDir()
	const text = `{"time":"2026-12-25T14:05:00.000Z","revision":"1","kind":"checkpoint"}
{"time":"2026-12-25T14:05:07.150Z","revision":"2","kind":"acquired","lock":"a","mode":"exclusive","token":"2","owner":"ann"}
`
	require.NoError(t, os.WriteFile(dir+"/20261225T140500.000Z-1.jsonl", []byte(text), 0o600))
	_, known, err := recoverEnd(dir)
	require.NoError(t, err)

	claim := labeled(map[string]string{"lock": "b", keys.OuterSessionsLabel: "1f", strings.Repeat("x", maxLabels): ""})
	header := appendLine(nil, newTracker([]change{put(2, "lock/a/@/1", claim)}, known).holders()[0])
	header = appendCheckpoint(header, history.Point{Revision: 2, Time: time.Now()})

	got := scan(header, selectAll()).holders.sorted()
	want := map[string]string{"lock": "b"}
	if len(got) != 1 || got[0].Acquired.Second() != 7 || !maps.Equal(got[0].Labels, want) || got[0].MoreLabels != 1 {
		t.Errorf("got %+v, want the time from the files, and from the claim one label and the count of the other", got)
	}
}
