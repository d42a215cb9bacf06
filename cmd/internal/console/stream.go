package console

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"sync"
	"time"

	"github.com/fencelock/fencelock/internal/wait"
)

const (
	// aliveInterval is how often a stream shows that the console is running. script.js marks a page as old after 5 s of silence.
	aliveInterval = time.Second

	// stallTimeout is how long a rendering may wait for the cluster before the page is marked as old. It allows for one hung member.
	stallTimeout = 5 * time.Second

	// outageStallTimeout replaces it in an outage, when every rendering waits for requests to time out, and the page says why.
	outageStallTimeout = 15 * time.Second
)

// isStream reports whether a request asks for the updates of a page.
func isStream(r *http.Request) bool { return r.Header.Get("Accept") == "text/event-stream" }

// stream sends the body of a page whenever it has changed, until the viewer leaves. If the page can no longer be shown,
// the last event replaces it with the reason.
func (c *Console) stream(w http.ResponseWriter, v *viewer, page pageFunc) {
	events := newEventStream(w)
	ctx, cancel := context.WithCancel(v.Context())
	var alive sync.WaitGroup
	defer alive.Wait()
	defer cancel()
	alive.Go(func() {
		for wait.Sleep(ctx, aliveInterval) {
			events.sendAlive()
		}
	})

	for {
		events.expectBody(v.health.outage)
		html, next, err := c.renderOrReadmit(v, page, "body")
		switch {
		case ctx.Err() != nil: // the viewer has left, so failures say nothing about the cluster
			return
		case err != nil:
			events.sendError(c.errorFrame(ctx, err))
			return
		}

		if events.sendBody(html) != nil || !wait.Sleep(ctx, time.Until(next)) {
			return
		}
	}
}

// eventStream is a response of server-sent events. It is safe for concurrent use.
type eventStream struct {
	mu  sync.Mutex
	w   http.ResponseWriter
	due time.Time // when the page counts as stalled; zero unless a body is expected

	shown []byte // the body that the browser shows; nil once the script has marked it as old
}

func newEventStream(w http.ResponseWriter) *eventStream {
	w.Header().Set("Content-Type", "text/event-stream")
	return &eventStream{w: w}
}

// expectBody notes that a rendering has begun.
func (s *eventStream) expectBody(outage bool) {
	timeout := stallTimeout
	if outage {
		timeout = outageStallTimeout
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.due = time.Now().Add(timeout)
}

// sendAlive sends an event without data, whose name says whether the expected body is overdue.
func (s *eventStream) sendAlive() {
	s.mu.Lock()
	defer s.mu.Unlock()

	name := "alive"
	if !s.due.IsZero() && time.Now().After(s.due) {
		name = "stalled"
		s.shown = nil
	}
	_ = s.write("event: " + name + "\ndata\n\n") // a failed write cancels the request
}

// sendBody sends the body of a page, unless the browser already shows it.
func (s *eventStream) sendBody(html []byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.due = time.Time{}
	if bytes.Equal(html, s.shown) {
		return nil
	}
	s.shown = html

	html = bytes.ReplaceAll(html, []byte("\r"), []byte("&#13;")) // browsers treat a carriage return as the end of a line
	return s.write("data: " + string(bytes.ReplaceAll(html, []byte("\n"), []byte("\ndata: "))) + "\n\n")
}

func (s *eventStream) write(event string) error {
	if _, err := io.WriteString(s.w, event); err != nil {
		return err
	}
	return http.NewResponseController(s.w).Flush()
}

// sendError sends an error page. The response's status stays 200, because a browser hides any other from the script.
func (s *eventStream) sendError(f frame) {
	var body bytes.Buffer
	_ = templates().ExecuteTemplate(&body, "body", f)
	_ = s.sendBody(body.Bytes())
}
