package kvstore_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/fencing"
)

func TestListIsOrderedAndStaysInItsGuard(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	handle := s.lock().owned
	for _, key := range []string{"b/2", "a", "b/1", "c/@/x"} {
		mustPut(t, handle, key, key)
	}
	if _, err := s.etcd.Put(t.Context(), s.space.Record(guard+"/deeper", "b/3"), "not ours"); err != nil {
		t.Fatal(err)
	}

	for prefix, want := range map[string]string{"": "a b/1 b/2 c/@/x", "b/": "b/1 b/2", "none": ""} {
		records, err := handle.List(t.Context(), prefix)
		if err != nil {
			t.Fatal(err)
		}

		var got []string
		for _, r := range records {
			if r.Key != string(r.Value) {
				t.Errorf("%s has value %s", r.Key, r.Value)
			}
			got = append(got, r.Key)
		}
		if got := strings.Join(got, " "); got != want {
			t.Errorf("list %q: got %s, want %s", prefix, got, want)
		}
	}
}

func TestPeekMovesNoFence(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	handle := s.lock().owned
	if record, err := s.client.Peek(t.Context(), guard, "k"); err != nil || record.Found {
		t.Fatalf("got %+v, %v", record, err)
	}
	if got := s.fence(); got != "" {
		t.Errorf("peeking moved the fence to %s", got)
	}

	mustPut(t, handle, "k", "1")
	records, err := s.client.PeekList(t.Context(), guard, "")
	if err != nil || len(records) != 1 || string(records[0].Value) != "1" {
		t.Errorf("got %+v, %v", records, err)
	}
}

// A value that is too large for a request is certainly refused, and the error gives the
// reason.
func TestTooLargeAValue(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	handle := s.lock().owned
	mustPut(t, handle, "k", "1")

	for _, size := range []int{1600 << 10, 3 << 20} { // over the member's limit, over gRPC's
		_, err := handle.Put(t.Context(), "k", make([]byte, size))
		if err == nil || errors.Is(err, fencing.ErrUncertain) || !strings.Contains(err.Error(), "too large") {
			t.Errorf("%d bytes: got %v, want it too large", size, err)
		}
	}
	mustPut(t, handle, "k", "2")
}

// A full store certainly refuses writes. etcd applies the write that exceeds its quota
// and returns the same error, but the committer knows the difference. Reads still work,
// but a delete is a write.
func TestFullStore(t *testing.T) {
	t.Parallel()
	c := clustertest.StartConfig(t, clustertest.Config{Members: 1, Edit: func(_ int, cfg *cluster.Config) { cfg.Quota = 4 << 20 }})
	s := storeOf(t, c)
	handle := s.lock().owned

	big := make([]byte, 512<<10)
	var err error
	acknowledged := 0
	for ; acknowledged < 100; acknowledged++ {
		if _, err = handle.Put(t.Context(), fmt.Sprint(acknowledged), big); err != nil {
			break
		}
	}
	if !errors.Is(err, rpctypes.ErrNoSpace) || errors.Is(err, fencing.ErrUncertain) {
		t.Fatalf("got %v, want ErrNoSpace, and not that its outcome is unknown", err)
	}

	if records, err := handle.List(t.Context(), ""); err != nil || len(records) != acknowledged {
		t.Errorf("%d records, %v, want the %d that were acknowledged", len(records), err, acknowledged)
	}

	deleted, err := handle.Delete(t.Context(), "0")
	if !errors.Is(err, rpctypes.ErrNoSpace) || !strings.Contains(err.Error(), "store purge") {
		t.Errorf("delete: got %v, %v; want ErrNoSpace, and how to make room", deleted, err)
	}
	if !mustGet(t, handle, "0").Found {
		t.Error("the refused delete has removed the record")
	}
}
