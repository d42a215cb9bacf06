package s3fence_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/s3fence"
)

// The result of a failed put depends on whether it was applied, and on what others did before its sender checked.
func TestFailedPut(t *testing.T) {
	for name, fault := range map[string]struct {
		apply  bool
		answer error
	}{
		"applied, the answer lost":                        {true, errCut},
		"applied, and refused when a proxy sent it again": {true, s3fence.ErrPrecondition},
		"lost":           {false, errCut},
		"refused by 409": {false, s3fence.ErrPrecondition},
	} {
		for since, c := range map[string]struct {
			others  func(t *testing.T, w *wire)
			applied error     // what the write returns if its put was applied
			not     error     // what the write returns otherwise
			data    [2]string // the resulting contents in those two cases
		}{
			"nothing since": {func(*testing.T, *wire) {}, nil, nil, [2]string{"b", "b"}},
			"read by a newer": {
				func(t *testing.T, w *wire) { _, _ = newObject(t, w).Read(t.Context(), holder(2)) },
				nil, fencing.ErrStale, [2]string{"b", "a"},
			},
			"written by a newer": {
				func(t *testing.T, w *wire) { write(t, newObject(t, w), 2, "c") },
				nil, fencing.ErrStale, [2]string{"c", "c"},
			},
			"written by the same token": {func(t *testing.T, w *wire) { write(t, newObject(t, w), 1, "c") }, nil, nil, [2]string{"c", "b"}},
			"written often": {func(t *testing.T, w *wire) {
				o := newObject(t, w)
				for range 9 {
					write(t, o, 2, "c")
				}
			}, fencing.ErrUncertain, fencing.ErrUncertain, [2]string{"c", "c"}},
		} {
			t.Run(name+", "+since, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					w := &wire{}
					o := newObject(t, w)
					write(t, o, 1, "a")

					w.onPut = func(put func() error) error {
						if fault.apply {
							_ = put()
						}
						c.others(t, w)
						return fault.answer
					}

					want, data := c.not, c.data[1]
					if fault.apply {
						want, data = c.applied, c.data[0]
					}
					wantError(t, "the write", o.Write(t.Context(), holder(1), []byte("b")), want)
					wantData(t, newObject(t, w), 2, data)
				})
			})
		}
	}
}

// An abandoned put is still in flight. It arrives after the holder's next operation,
// whose result the holder is already using.
func TestAbandonedPutCannotLandLate(t *testing.T) {
	for name, next := range map[string]struct {
		operation func(t *testing.T, o *s3fence.Object)
		want      string
	}{
		"a read":                  {func(t *testing.T, o *s3fence.Object) { wantData(t, o, 1, "a") }, "a"},
		"a write":                 {func(t *testing.T, o *s3fence.Object) { write(t, o, 1, "c") }, "c"},
		"a write of the old data": {func(t *testing.T, o *s3fence.Object) { write(t, o, 1, "a") }, "a"},
	} {
		for who, again := range map[string]bool{"the same process": false, "one started anew": true} {
			t.Run(name+" by "+who, func(t *testing.T) {
				w := &wire{}
				o := newObject(t, w)
				write(t, o, 1, "a")

				var late func() error
				ctx, cancel := context.WithCancel(t.Context())
				w.onPut = func(put func() error) error {
					late = put
					cancel()
					return context.Cause(ctx)
				}
				wantError(t, "the abandoned write", o.Write(ctx, holder(1), []byte("late")), fencing.ErrUncertain)

				if again {
					o = newObject(t, w)
				}
				next.operation(t, o)
				wantError(t, "the late put", late(), s3fence.ErrPrecondition)
				wantData(t, o, 1, next.want)
			})
		}
	}
}

// A store that refuses every put, or is gone, does not block the caller forever.
func TestStoreThatDoesNotTakePuts(t *testing.T) {
	for name, answer := range map[string]error{"error": errCut, "412": s3fence.ErrPrecondition} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := &wire{}
				o := newObject(t, w)
				write(t, o, 1, "a")

				var refuse func(put func() error) error
				refuse = func(func() error) error {
					w.onPut = refuse
					return answer
				}
				w.onPut = refuse
				w.puts = 0

				begin := time.Now()
				err := o.Write(t.Context(), holder(1), []byte("b"))
				wantError(t, "the write", err, fencing.ErrUncertain)
				wantError(t, "the write", err, answer)
				if took := time.Since(begin); w.puts != 6 || took < 3*time.Second || took > 5*time.Second {
					t.Errorf("%d puts in %v, want 6 in three to five seconds", w.puts, took)
				}

				_, err = o.Read(t.Context(), holder(2))
				wantError(t, "the read", err, fencing.ErrUnavailable)
				w.onPut = nil
				wantData(t, o, 1, "a")
			})
		})
	}
}

// A server that restarts breaks the connection, and is back soon.
func TestStoreThatIsBackSoon(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := &wire{}
		o := newObject(t, w)
		write(t, o, 1, "a")

		w.onPut = func(put func() error) error {
			_ = put()
			back := time.Now().Add(250 * time.Millisecond)
			w.away = func() bool { return time.Now().Before(back) }
			return errCut
		}

		write(t, o, 1, "b")
		wantData(t, o, 1, "b")
	})
}

func TestUnreachableStore(t *testing.T) {
	o := newObject(t, unreachable{})
	err := o.Write(t.Context(), holder(1), []byte("a"))
	wantError(t, "a write", err, fencing.ErrUnavailable)
	if errors.Is(err, fencing.ErrUncertain) {
		t.Errorf("a write: got %v, and nothing was sent", err)
	}
}

type unreachable struct{ s3fence.Store }

func (unreachable) Get(context.Context, string) ([]byte, string, error) { return nil, "", errCut }

// The answer to a put is lost, and the store stays away, so no read can show that the put was applied.
func TestLostAnswerThenOutage(t *testing.T) {
	for name, timeout := range map[string]time.Duration{"the retries run out": time.Hour, "the context ends": time.Millisecond} {
		synctest.Test(t, func(t *testing.T) {
			w := &wire{}
			o := newObject(t, w)
			write(t, o, 1, "a")

			w.onPut = func(put func() error) error {
				_ = put()
				w.away = func() bool { return true }
				return errCut
			}

			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			if err := o.Write(ctx, holder(1), []byte("b")); !errors.Is(err, fencing.ErrUncertain) || errors.Is(err, fencing.ErrUnavailable) {
				t.Errorf("%s: got %v, want ErrUncertain and not ErrUnavailable", name, err)
			}
		})
	}
}

// A read that fails to shut out an abandoned put leaves that task to the next read.
func TestAbandonedPutOutlastsAFailedRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := &wire{}
		o := newObject(t, w)
		write(t, o, 1, "a")

		var inFlight []func() error
		beginOutage := func(put func() error) error {
			inFlight = append(inFlight, put)
			w.away = func() bool { return true }
			return errCut
		}
		w.onPut = beginOutage
		wantError(t, "the write", o.Write(t.Context(), holder(1), []byte("late")), fencing.ErrUncertain)

		w.away = nil
		w.onPut = beginOutage
		_, err := o.Read(t.Context(), holder(1))
		wantError(t, "the first read", err, fencing.ErrUnavailable)

		w.away = nil
		wantData(t, o, 1, "a")
		wantError(t, "the late put", inFlight[0](), s3fence.ErrPrecondition)
	})
}
