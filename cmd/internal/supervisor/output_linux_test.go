package supervisor

import (
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fencelock/fencelock/internal/test/require"
)

// The start counts as progress again and again, but only until the command runs or the start times out.
func TestStartIsExcusedOnlyWhileItLasts(t *testing.T) {
	for _, hangs := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			var reports atomic.Int64
			o := output{progress: func() { reports.Add(1) }}
			started := o.excuseStart()
			defer started()

			for second := range 3 {
				time.Sleep(time.Second)
				if reports.Swap(0) == 0 {
					t.Errorf("second %d of the start: got no progress, want some", second)
				}
			}

			if hangs {
				time.Sleep(startTimeout)
			} else {
				began := time.Now()
				started()
				if took := time.Since(began); took != 0 {
					t.Errorf("got a wait of %v after the start, want none", took)
				}
			}

			reports.Store(0)
			time.Sleep(time.Minute)
			if got := reports.Load(); got != 0 {
				t.Errorf("the start hangs: %v: got %d further reports, want none", hangs, got)
			}
		})
	}
}

// Old output must not keep the lock of a command that has fallen silent.
func TestEachWriteToAFileIsProgressOnce(t *testing.T) {
	for _, flag := range []int{0, os.O_APPEND} {
		synctest.Test(t, func(t *testing.T) {
			file, err := os.OpenFile(filepath.Join(t.TempDir(), "log"), os.O_CREATE|os.O_WRONLY|flag, 0o600)
			require.NoError(t, err)
			defer file.Close()

			var reports atomic.Int64
			o := output{progress: func() { reports.Add(1) }}
			_, err = o.add(file)
			require.NoError(t, err)
			defer o.close()

			for i := range 3 {
				synctest.Wait()
				fmt.Fprintln(file, "output")
				time.Sleep(time.Second)
				if got := reports.Swap(0); got != 1 {
					t.Errorf("flag %#x, write %d: got %d reports, want 1", flag, i, got)
				}
			}
		})
	}
}

// "echo step >/dev/stderr" opens the log anew and truncates it, so it changes neither our offset nor the size.
func TestWriteThroughAnotherDescriptorIsNoticed(t *testing.T) {
	file := require.Must(os.OpenFile(filepath.Join(t.TempDir(), "log"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600))(t)
	defer file.Close()
	log := regularFile{file: file}

	for i := range 3 {
		require.NoError(t, os.Chtimes(file.Name(), time.Time{}, time.Now().Add(-time.Minute))) // the clock of files is coarse
		log.written()
		require.NoError(t, os.WriteFile(fmt.Sprint("/dev/fd/", file.Fd()), []byte("step\n"), 0o600))
		if first, second := log.written(), log.written(); !first || second {
			t.Errorf("write %d: got %v and then %v, want it to be noticed once", i, first, second)
		}
	}
}
