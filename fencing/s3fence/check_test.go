package s3fence_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/s3fence"
	"github.com/fencelock/fencelock/fencing/s3fence/s3test"
)

// server is one endpoint of a store that checks a condition and writes in two steps. If turn is
// set, the server makes the two steps atomic, but only for its own clients.
type server struct {
	*s3test.Bucket
	turn chan struct{}
}

func (s server) Put(ctx context.Context, key string, data []byte, etag string) error {
	if s.turn != nil {
		s.turn <- struct{}{}
		defer func() { <-s.turn }()
	}

	_, now, _ := s.Get(ctx, key)
	if now != etag {
		return s3fence.ErrPrecondition
	}

	time.Sleep(time.Millisecond)
	_, now, _ = s.Get(ctx, key)
	return s.Bucket.Put(ctx, key, data, now)
}

func TestCheckRacesWriters(t *testing.T) {
	for name, c := range map[string]struct {
		oneStep []bool // of each endpoint
		want    error
	}{
		"one step":                        {[]bool{true}, nil},
		"two steps":                       {[]bool{false}, s3fence.ErrUnsafeStore},
		"one step in each of two servers": {[]bool{true, true}, s3fence.ErrUnsafeStore},
		"two steps in the last of three":  {[]bool{true, true, false}, s3fence.ErrUnsafeStore},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				bucket := &s3test.Bucket{}
				var endpoints []s3fence.Store
				for _, oneStep := range c.oneStep {
					s := server{Bucket: bucket}
					if oneStep {
						s.turn = make(chan struct{}, 1)
					}
					endpoints = append(endpoints, s)
				}

				wantError(t, "check", s3fence.Check(t.Context(), "probe", endpoints...), c.want)
				wantError(t, "the first use, with no race", newObject(t, endpoints[0]).Advance(t.Context(), holder(1)), nil)
			})
		})
	}

	if err := s3fence.Check(t.Context(), "probe"); err == nil {
		t.Error("no endpoints: got no error")
	}
}

// lax is a store that misinterprets a put's condition.
type lax struct {
	s3test.Bucket
	condition func(now, etag string) string
}

func (l *lax) Put(ctx context.Context, key string, data []byte, etag string) error {
	_, now, _ := l.Bucket.Get(ctx, key)
	return l.Bucket.Put(ctx, key, data, l.condition(now, etag))
}

// A store that ignores conditions is detected before the object is touched.
func TestStoreThatIgnoresConditions(t *testing.T) {
	for name, condition := range map[string]func(now, etag string) string{
		"both": func(now, _ string) string { return now },
		"If-None-Match": func(now, etag string) string {
			if etag == "" {
				return now
			}
			return etag
		},
		"If-Match": func(now, etag string) string {
			if etag != "" {
				return now
			}
			return etag
		},
	} {
		t.Run(name, func(t *testing.T) {
			l := &lax{condition: condition}
			wantError(t, "the first use", newObject(t, l).Write(t.Context(), holder(1), []byte("a")), s3fence.ErrUnsafeStore)
			wantError(t, "check", s3fence.Check(t.Context(), "probe", l), s3fence.ErrUnsafeStore)
			if keys, _ := l.List(t.Context(), ""); len(keys) != 2 || !strings.HasSuffix(keys[0], "probe") {
				t.Errorf("the store holds %q, want the two probes", keys)
			}
		})
	}
}

// If ETags are changed in transit, the store does not recognize them. It loses nothing,
// but accepts nothing either.
func TestCheckFindsForeignETags(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		foreign := &lax{condition: func(string, string) string { return "never seen" }}
		if err := foreign.Bucket.Put(t.Context(), "probe", nil, ""); err != nil {
			t.Fatal(err)
		}
		if err := s3fence.Check(t.Context(), "probe", foreign); err == nil {
			t.Error("got no error")
		}
	})
}

// behind is a replica that lags.
type behind struct{ *s3test.Bucket }

func (b behind) Get(ctx context.Context, key string) ([]byte, string, error) {
	_, etag, err := b.Bucket.Get(ctx, key)
	return []byte("old"), etag, err
}

func TestCheckFindsOldReads(t *testing.T) {
	bucket := &s3test.Bucket{}
	wantError(t, "check", s3fence.Check(t.Context(), "probe", bucket, behind{bucket}), s3fence.ErrUnsafeStore)
}

func TestProbeThatIsNotAnswered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		err := newObject(t, readOnly{&s3test.Bucket{}}).Write(t.Context(), holder(1), nil)
		wantError(t, "a write", err, fencing.ErrUnavailable)
		wantError(t, "a write", err, errCut)
	})
}

// A probe that is cut off says nothing about the store.
func TestProbeThatIsCutOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &flaky{}
		wantError(t, "a write", newObject(t, f).Write(t.Context(), holder(1), nil), fencing.ErrUnavailable)
		wantError(t, "another", newObject(t, f).Write(t.Context(), holder(1), nil), nil)
	})
}

// flaky loses the first puts that are conditional on an ETag.
type flaky struct {
	s3test.Bucket
	lost int
}

func (f *flaky) Put(ctx context.Context, key string, data []byte, etag string) error {
	if etag != "" && f.lost < 6 {
		f.lost++
		return errCut
	}
	return f.Bucket.Put(ctx, key, data, etag)
}

type readOnly struct{ *s3test.Bucket }

func (readOnly) Put(context.Context, string, []byte, string) error { return errCut }

// conflicting answers 409 to some puts whose condition may hold, as Amazon does.
type conflicting struct {
	s3test.Bucket
	from, to int64 // the first and the last of those puts
	puts     atomic.Int64
}

func (c *conflicting) Put(ctx context.Context, key string, data []byte, etag string) error {
	if n := c.puts.Add(1); c.from <= n && n <= c.to {
		return s3fence.ErrPrecondition
	}
	return c.Bucket.Put(ctx, key, data, etag)
}

func TestConflictsDoNotMakeAStoreUnsafe(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for from := int64(1); from <= 10; from++ {
			for to := from; to <= from+2; to++ {
				what := fmt.Sprintf("409 for puts %d to %d", from, to)
				wantError(t, "check with "+what, s3fence.Check(t.Context(), "probe", &conflicting{from: from, to: to}), nil)
				wantError(t, "write with "+what, newObject(t, &conflicting{from: from, to: to}).Write(t.Context(), holder(1), nil), nil)
			}
		}
	})
}

// The store handles the probe's four puts, and then refuses every put, so the races prove nothing.
func TestCheckNeedsAWinner(t *testing.T) {
	wantError(t, "check", s3fence.Check(t.Context(), "probe", &conflicting{from: 5, to: math.MaxInt64}), fencing.ErrUnavailable)
}

func TestErrorsDoNotBlameTheCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		err := s3fence.Check(t.Context(), "probe", readOnly{&s3test.Bucket{}})
		if !errors.Is(err, fencing.ErrUnavailable) || strings.Contains(err.Error(), "cluster") {
			t.Errorf("got %v, want ErrUnavailable without a word about a cluster", err)
		}
	})
}

// A probe that has failed does not count as done.
func TestUnsafeStoreIsRefusedEveryTime(t *testing.T) {
	o := newObject(t, &lax{condition: func(now, _ string) string { return now }})
	for range 2 {
		wantError(t, "a write", o.Write(t.Context(), holder(1), nil), s3fence.ErrUnsafeStore)
	}
}

// A probe without an answer says nothing about the store, so the same Object tries again.
func TestProbeIsRepeatedAfterAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := &struct{ s3fence.Store }{readOnly{&s3test.Bucket{}}}
		o := newObject(t, store)
		wantError(t, "during the outage", o.Write(t.Context(), holder(1), nil), fencing.ErrUnavailable)

		store.Store = &lax{condition: func(now, _ string) string { return now }}
		wantError(t, "after the outage", o.Write(t.Context(), holder(1), nil), s3fence.ErrUnsafeStore)
	})
}
