package console

import (
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"html/template"
	"net/http"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cmd/internal/auth"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/internal/wait"
)

const (
	// A stream pauses for at least renderFactor times the duration of its last rendering, except in an outage.
	renderFactor = 5

	maxCompressors = 16 // each takes about 1 MB; further responses are not compressed
)

// templates parses the pages when the first one is needed, and not at the start of every command.
var templates = sync.OnceValue(func() *template.Template {
	return template.Must(template.New("").Funcs(template.FuncMap{
		"owner":     owner,
		"duration":  longDuration,
		"thousands": thousands,
		"count":     count,
		"visible":   diagnose.Visible,
	}).ParseFS(files, "*.html"))
})

// pageFunc fills in the template, title and page of a frame from a snapshot.
type pageFunc func(v *viewer, s *snapshot, f *frame) error

// handle returns a handler that serves a page: once, or as a stream with an event for each change.
func (c *Console) handle(page pageFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithCancel(r.Context())
		defer cancel()
		defer context.AfterFunc(c.open, cancel)()
		r = r.WithContext(ctx)

		w, done := c.compress(w, r)
		defer done()

		prefixes, err := c.readablePrefixes(r)
		if err != nil {
			writeError(w, err)
			return
		}

		v := &viewer{Request: r, prefixes: prefixes, stream: r.Header.Get("Accept") == "text/event-stream"}
		if v.stream {
			c.stream(w, v, page)
			return
		}

		html, _, err := c.render(v, page, "page")
		if err != nil {
			writeError(w, err)
			return
		}
		w.Header().Set("Content-Type", "text/html; charset=utf-8")
		_, _ = w.Write(html)
	}
}

// stream sends the body of a page whenever it has changed, until the viewer leaves or is refused.
func (c *Console) stream(w http.ResponseWriter, v *viewer, page pageFunc) {
	var last []byte
	for {
		html, next, err := c.render(v, page, "body")
		if err != nil {
			if last == nil {
				writeError(w, err)
			}
			return
		}

		if !bytes.Equal(html, last) && writeEvent(w, html) != nil {
			return
		}
		last = html

		if !wait.Sleep(v.Context(), time.Until(next)) {
			return
		}
	}
}

func writeEvent(w http.ResponseWriter, html []byte) error {
	w.Header().Set("Content-Type", "text/event-stream")
	html = bytes.ReplaceAll(html, []byte("\r"), []byte("&#13;")) // browsers treat a carriage return as the end of a line
	if _, err := fmt.Fprintf(w, "data: %s\n\n", bytes.ReplaceAll(html, []byte("\n"), []byte("\ndata: "))); err != nil {
		return err
	}
	return http.NewResponseController(w).Flush()
}

// render executes the template "page" or "body" with the current snapshot. It also returns when
// the page should be rendered again.
func (c *Console) render(v *viewer, page pageFunc, name string) (html []byte, next time.Time, err error) {
	s, err := c.cacheFor(v.prefixes).get(v.Context(), v.stream)
	if err != nil {
		return nil, next, err
	}

	// Another viewer may have taken the snapshot, so check this viewer's permissions. Only a refusal ends the page:
	// the viewer needs to see an outage, and readablePrefixes checked the permissions when the request began.
	if !s.silent() {
		if err := c.checkRead(v.Context(), v.prefixes); auth.Refused(err) {
			return nil, next, err
		}
	}

	start := time.Now()
	f := newFrame(v.Request, s)
	if err := page(v, s, &f); err != nil {
		return nil, next, err
	}

	var buf bytes.Buffer
	err = templates().ExecuteTemplate(&buf, name, f)

	pause := time.Until(s.expires)
	if !s.outage { // in an outage, a page is slow because it waits for members, and a pause would hide their return
		pause = max(pause, min(renderFactor*time.Since(start), maxAge))
	}
	return buf.Bytes(), time.Now().Add(pause), err
}

// compress returns a response that is compressed, if the viewer accepts that and a compressor is
// free. The caller must call done at the end.
func (c *Console) compress(w http.ResponseWriter, r *http.Request) (_ http.ResponseWriter, done func()) {
	if !strings.Contains(r.Header.Get("Accept-Encoding"), "gzip") {
		return w, func() {}
	}

	select {
	case c.compressing <- struct{}{}:
	default:
		return w, func() {}
	}

	w.Header().Set("Content-Encoding", "gzip")
	zip := gzip.NewWriter(w)
	return gzipResponse{w, zip}, func() {
		_ = zip.Close()
		<-c.compressing
	}
}

// gzipResponse compresses all writes as one stream, so sending a page again costs little more than
// sending its changes.
type gzipResponse struct {
	http.ResponseWriter
	zip *gzip.Writer
}

func (w gzipResponse) Write(p []byte) (int, error) {
	n, err := w.zip.Write(p)
	return n, errors.Join(err, w.zip.Flush())
}

// Unwrap lets http.ResponseController flush.
func (w gzipResponse) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// writeError responds with a page that explains an error.
func writeError(w http.ResponseWriter, err error) {
	status := http.StatusServiceUnavailable
	text := "The cluster did not respond. It may have lost its quorum or be unreachable from here."
	switch {
	case errors.Is(err, errMayNotBreak):
		status, text = http.StatusForbidden, "Your roles do not allow you to break this lock."
	case errors.Is(err, client.ErrUncertain):
		text = "The break may or may not have taken effect. Go back and check who holds the lock now."
	case errors.Is(err, rpctypes.ErrPermissionDenied):
		status, text = http.StatusForbidden, "Your roles do not give you access to this page. Ask an administrator for access."
	case auth.NeedsLogin(err):
		status, text = http.StatusUnauthorized, "This cluster requires you to log in."
		w.Header().Set("WWW-Authenticate", `Basic realm="fencelock"`)
	case errors.Is(err, rpctypes.ErrNoSpace):
		status = http.StatusInsufficientStorage
		text = "While the store is full, you can remove a holder but not a waiter. See the Cluster page to free space."
	case errors.Is(err, errNoLock):
		status, text = http.StatusNotFound, "Choose a lock from the list."
	}

	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.WriteHeader(status)
	page := frame{Template: "error", ErrorStatus: status, Title: http.StatusText(status), At: time.Now(), Page: text}
	_ = templates().ExecuteTemplate(w, "page", page)
}
