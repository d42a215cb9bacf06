package console

import (
	"net/http/httptest"
	"testing"
)

func TestCompressorsAreReused(t *testing.T) {
	c := &Console{compressing: make(chan struct{}, 1)}
	r := httptest.NewRequestWithContext(t.Context(), "GET", Path, nil)
	r.Header.Set("Accept-Encoding", "gzip")
	begin := func(when, want string) (done func()) {
		t.Helper()
		w, done := c.compress(httptest.NewRecorder(), r)
		if got := w.Header().Get("Content-Encoding"); got != want {
			t.Fatalf("%s: got the encoding %q, want %q", when, got, want)
		}
		return done
	}

	for range 2 {
		done := begin("while the compressor is free", "gzip")
		for range 2 {
			begin("while it is in use", "")()
		}
		done()
	}
}
