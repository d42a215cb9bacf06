package locks

import (
	"reflect"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client/history"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
)

// Each prefix reports the same gap.
func TestMergeHistoriesWithGap(t *testing.T) {
	event := func(at int64, kind history.Kind, lock string) history.Event {
		return history.Event{Time: time.Unix(at, 0), Revision: at, Kind: kind, Lock: lock}
	}
	gaps := []history.Event{{Kind: history.Gap, From: time.Unix(2, 0), To: time.Unix(4, 0)}}
	parts := []history.Result{
		{Gaps: gaps, Events: []history.Event{event(1, history.Acquired, "a/ended"), event(6, history.Acquired, "a/new")}},
		{Gaps: gaps, Events: []history.Event{event(4, history.Held, "b/kept"), event(6, history.Acquired, "b/new")}},
	}

	merge := func(limit int) historyResult {
		r := historyResult{Result: diagnose.MergeHistories(parts)}
		r.query.Limit = limit
		r.applyLimit()
		return r
	}

	if all := merge(4); all.truncated || len(all.Events) != 4 || !reflect.DeepEqual(all.Gaps, gaps) {
		t.Errorf("got %+v, want all events and one gap", all)
	}
	if last := merge(1); !last.truncated || len(last.Events) != 1 || last.Since.Unix() != 6 || len(last.Gaps) != 0 {
		t.Errorf("got %+v, want one event, a period that begins with the omitted one, and no gap", last)
	}
}
