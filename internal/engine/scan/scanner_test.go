//go:build long && (!race || release)

package scan_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/engine/scan"
	"github.com/fencelock/fencelock/internal/test/require"
)

func TestMain(m *testing.M) { clustertest.Main(m) }

// meter counts what requests cost a member.
type meter struct {
	etcd        *clientv3.Client
	requests    int
	counted     int // keys
	largestPage int // bytes
}

func (m *meter) get(ctx context.Context, op clientv3.Op) (*clientv3.GetResponse, error) {
	resp, err := m.etcd.Do(ctx, op)
	if err != nil {
		return nil, err
	}

	size := 0
	for _, found := range resp.Get().Kvs {
		size += len(found.Value)
	}
	m.requests++
	m.counted += int(resp.Get().Count)
	m.largestPage = max(m.largestPage, size)
	return resp.Get(), nil
}

// read returns up to n keys of a range.
func (m *meter) read(t *testing.T, r scan.Scanner, n int) (keys []string) {
	t.Helper()
	for found, err := range r.Keys(t.Context(), m.get) {
		require.NoError(t, err)
		keys = append(keys, string(found.Key))
		if len(keys) == n {
			break
		}
	}
	return keys
}

func put(t *testing.T, etcd *clientv3.Client, keys []string, value string) {
	t.Helper()
	for some := range slices.Chunk(keys, max(1, 100/(1+len(value)/1000))) {
		var puts []clientv3.Op
		for _, key := range some {
			puts = append(puts, clientv3.OpPut(key, value))
		}
		_, err := etcd.Txn(t.Context()).Then(puts...).Commit()
		require.NoError(t, err)
	}
}

func TestScan(t *testing.T) {
	etcd := clustertest.Start(t, 1).Client(t)
	random := rand.New(rand.NewPCG(1, 2))
	const n = 20_000
	for name, key := range map[string]func(int) string{
		"numbered": func(i int) string { return fmt.Sprintf("orders/%06d/@/beef-0", i) },
		"random":   func(int) string { return fmt.Sprintf("%016x", random.Uint64()) },
		"binary":   func(i int) string { return strings.Repeat("\xff", i%4) + string([]byte{0, byte(i >> 8), byte(i)}) },
	} {
		t.Run(name, func(t *testing.T) {
			prefix := name + "/"
			var want []string
			for i := range n {
				want = append(want, prefix+key(i))
			}
			slices.Sort(want)
			put(t, etcd, append([]string{name + ".", name + "0"}, want...), "") // with its neighbors

			whole := &meter{etcd: etcd}
			if got := whole.read(t, scan.Scanner{Prefix: prefix}, -1); !slices.Equal(got, want) {
				t.Errorf("got %d keys, want %d in order", len(got), n)
			}

			// Reading to the end of the range for each part would count each key 100 times or more.
			parts := &meter{etcd: etcd}
			got := parts.read(t, scan.Scanner{Prefix: prefix}, 100)
			for len(got) < n {
				part := parts.read(t, scan.Scanner{Prefix: prefix, From: got[len(got)-1] + "\x00"}, 100)
				if len(part) == 0 {
					break
				}
				got = append(got, part...)
			}
			if !slices.Equal(got, want) {
				t.Errorf("in parts: got %d keys, want %d in order", len(got), n)
			}

			t.Logf("each key was counted %d times, in parts %d times", whole.counted/n, parts.counted/n)
			if parts.counted > 60*n {
				t.Errorf("in parts, each key was counted %d times, want at most 60", parts.counted/n)
			}

			carried := &meter{etcd: etcd}
			got = nil
			for s := (scan.Scanner{Prefix: prefix}); len(got) < n; s.From = got[len(got)-1] + "\x00" {
				for found, err := range s.Keys(t.Context(), carried.get) {
					require.NoError(t, err)
					if got = append(got, string(found.Key)); len(got)%100 == 0 {
						break
					}
				}
			}
			if !slices.Equal(got, want) || carried.requests > 5*n/100 || carried.counted > 100*n {
				t.Errorf("in parts that pass on the window: got %d keys, counted %d times each, in %d requests; want %d, and at most 100 and %d",
					len(got), carried.counted/n, carried.requests, n, 5*n/100)
			}
			t.Logf("requests: %d in parts, and %d with the window", parts.requests, carried.requests)
		})
	}

	t.Run("large values behind small ones", func(t *testing.T) {
		var keys []string
		for i := range 450 {
			keys = append(keys, fmt.Sprintf("mixed/%03d", i))
		}
		put(t, etcd, keys[:380], "")
		put(t, etcd, keys[380:], strings.Repeat("x", 1<<20))

		m := &meter{etcd: etcd}
		if got := m.read(t, scan.Scanner{Prefix: "mixed/"}, -1); !slices.Equal(got, keys) || m.largestPage > 64<<20 {
			t.Errorf("got %d keys in pages of up to %d bytes, want %d and at most 64 MiB", len(got), m.largestPage, len(keys))
		}
	})

	t.Run("large values", func(t *testing.T) {
		var keys []string
		for i := range 100 {
			keys = append(keys, fmt.Sprint("large/", i))
		}
		put(t, etcd, keys, strings.Repeat("x", 100_000))

		m := &meter{etcd: etcd}
		if got := m.read(t, scan.Scanner{Prefix: "large/"}, -1); len(got) != 100 || m.largestPage > 2<<20 {
			t.Errorf("got %d keys in pages of up to %d bytes, want 100 and at most 2 MiB", len(got), m.largestPage)
		}
	})
}
