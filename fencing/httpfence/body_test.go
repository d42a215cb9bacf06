package httpfence

import (
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// Once a request has been admitted, only its handler reads the body, however late it begins.
func TestNothingIsReadAheadAfterTheWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		waited := readAhead(io.NopCloser(strings.NewReader("data")))
		body := waited()

		time.Sleep(2 * aheadDelay)
		if got, err := io.ReadAll(body); string(got) != "data" || err != nil {
			t.Errorf("got %q and %v, want the whole body", got, err)
		}
	})
}

// Nobody takes the parts of a refused request's body. The goroutine that reads them must end all the same, or the
// bubble reports a deadlock.
func TestReadingAheadEndsWithoutAHandler(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const limit = aheadReads * aheadReadSize
		body := strings.NewReader(strings.Repeat("x", 2*limit))
		waited := readAhead(io.NopCloser(body))

		time.Sleep(2 * aheadDelay)
		waited()
		synctest.Wait()
		if got := 2*limit - body.Len(); got != limit {
			t.Errorf("got %d bytes read ahead, want %d", got, limit)
		}
	})
}
