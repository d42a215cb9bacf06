package logqueue_test

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/fencelock/fencelock/internal/logqueue"
)

// sink is a log that blocks until open is closed.
type sink struct {
	open chan struct{}
	text strings.Builder
}

func (s *sink) Write(p []byte) (int, error) {
	<-s.open
	return s.text.Write(p)
}

// newBlockedLog returns a blocked sink, and a queue and a logger that write to it.
func newBlockedLog() (*sink, *logqueue.Queue, *zap.Logger) {
	s := &sink{open: make(chan struct{})}
	q := new(logqueue.Queue)
	encoder := zapcore.NewJSONEncoder(zapcore.EncoderConfig{MessageKey: "msg"})
	return s, q, q.Logger(zap.New(zapcore.NewCore(encoder, zapcore.AddSync(s), zap.InfoLevel)))
}

func (s *sink) read(t *testing.T, q *logqueue.Queue) string {
	t.Helper()
	close(s.open)
	if err := q.Flush(); err != nil {
		t.Fatalf("flush: %v", err)
	}
	return s.text.String()
}

// Every line is either written or counted as dropped, and no more than 4 MiB are queued.
func TestDropsAndCounts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, q, log := newBlockedLog()
		log.Info("first")
		synctest.Wait()

		const lines = 1000
		filler := strings.Repeat("x", 10<<10)
		for range lines / 2 {
			log.Info("filler", zap.String("text", filler))
			fmt.Fprintln(q.Writer(s), "filler", filler)
		}
		if err := q.Flush(); !errors.Is(err, logqueue.ErrBlocked) {
			t.Errorf("flush: got %v, want ErrBlocked", err)
		}

		text := s.read(t, q)
		if written := strings.Count(text, "filler"); uint64(written)+q.Dropped() != lines || len(text) > 4<<20 || len(text) < 3<<20 {
			t.Errorf("got %d lines of %d bytes and %d dropped, want %d in all and about 4 MiB", written, len(text), q.Dropped(), lines)
		}
		if want := fmt.Sprintf(`fast enough","lines":%d}`, q.Dropped()); !strings.Contains(text, want) {
			t.Errorf("the log does not contain %s", want)
		}
	})
}

func TestLinesKeepTheirOrderAndValues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, q, log := newBlockedLog()
		raw := []byte("raw\n")
		ids := []uint64{1<<63 + 1}
		name := &strings.Builder{}
		name.WriteString("before")

		log.With(zap.Int("n", 1)).Info("a", zap.Uint64s("ids", ids), zap.Stringer("name", name), zap.Error(io.EOF))
		_, _ = q.Writer(s).Write(raw)
		log.Debug("not at this level")
		log.Info("b", zap.Reflect("ids", ids))

		// The caller changes its values while the lines are still queued.
		raw[0] = '?'
		ids[0] = 0
		name.Reset()

		want := `{"msg":"a","n":1,"ids":[9223372036854775809],"name":"before","error":"EOF"}` + "\nraw\n" +
			`{"msg":"b","ids":[9223372036854775809]}` + "\n"
		if got := s.read(t, q); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	})
}

// A fatal entry is accepted even by a full queue, and delays the exit by at most a second.
func TestLastEntry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, q, log := newBlockedLog()
		for q.Dropped() == 0 {
			log.Info("filler")
		}

		began := time.Now()
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			log.WithOptions(zap.WithFatalHook(zapcore.WriteThenGoexit)).Fatal("the last words")
		}()
		<-ended

		if took := time.Since(began); took != time.Second {
			t.Errorf("Fatal waited for %v, want 1s", took)
		}
		if !strings.Contains(s.read(t, q), "the last words") {
			t.Error("the fatal entry was dropped")
		}
	})
}

// After a blockage, the queue has all its room again, and reports only the lines that it drops from then on.
func TestQueueRecoversFromEachBlockage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, q, _ := newBlockedLog()
		filler := []byte(strings.Repeat("x", 4<<10))
		var room []int

		for round := range 3 {
			lines := 0
			for before := q.Dropped(); q.Dropped() == before; lines++ {
				_, _ = q.Writer(s).Write(filler)
			}
			room = append(room, lines)
			if err := q.Flush(); !errors.Is(err, logqueue.ErrBlocked) {
				t.Errorf("round %d: flush: got %v, want ErrBlocked", round, err)
			}

			report := strings.Trim(s.read(t, q), "x")
			if strings.Count(report, "dropped") != 1 || !strings.Contains(report, `"lines":1}`) {
				t.Errorf("round %d: got %.200q, want one report of one dropped line", round, report)
			}

			synctest.Wait()
			s.open = make(chan struct{})
			s.text.Reset()
		}

		if slices.Min(room) != slices.Max(room) {
			t.Errorf("got room for %v lines, want the same in each round", room)
		}
	})
}
