package gateway

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"
)

// deadlines is a response that records the deadlines of its connection.
type deadlines struct {
	http.ResponseWriter
	read, write time.Time
}

func (d *deadlines) SetReadDeadline(at time.Time) error {
	d.read = at
	return nil
}

func (d *deadlines) SetWriteDeadline(at time.Time) error {
	d.write = at
	return nil
}

// The deadline of an earlier write must not end a stream.
func TestEachWriteHasItsOwnDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		connection := &deadlines{ResponseWriter: httptest.NewRecorder()}
		w := newResponse(connection)

		for i := range 3 {
			time.Sleep(2 * writeTimeout)
			fmt.Fprint(w, "event")
			if got := time.Until(connection.write); got != writeTimeout {
				t.Errorf("write %d: got a timeout of %v, want %v", i, got, writeTimeout)
			}
		}
	})
}

// The deadline for the body must not end the wait for a lock, even if the request has an empty, chunked body.
func TestBodyDeadlineEndsWithTheBody(t *testing.T) {
	for _, length := range []int64{0, -1} {
		connection := &deadlines{ResponseWriter: httptest.NewRecorder()}
		served := false
		acquire := func(http.ResponseWriter, *http.Request) {
			served = true
			if !connection.read.IsZero() {
				t.Errorf("length %d: got the read deadline %v, want none", length, connection.read)
			}
		}
		a := &API{open: t.Context(), handler: onlyWellFormed(http.HandlerFunc(acquire))}

		r := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/v1/locks/a?wait=60", http.NoBody)
		r.ContentLength = length
		a.ServeHTTP(connection, r)
		if !served {
			t.Errorf("length %d: got a refusal, want the request served", length)
		}
	}
}
