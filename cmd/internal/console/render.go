package console

import (
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"html/template"
	"net/http"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/cmd/internal/auth"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
)

const (
	// A stream pauses for at least renderFactor times the cost of a rendering, except in an outage.
	renderFactor = 5

	maxCompressors = 16 // each takes about 1 MB; further responses are not compressed
)

// templates parses the pages when the first one is needed, and not at the start of every command.
var templates = sync.OnceValue(func() *template.Template {
	return template.Must(template.New("").Funcs(template.FuncMap{
		"owner":       owner,
		"duration":    longDuration,
		"thousands":   thousands,
		"count":       count,
		"visible":     diagnose.Visible,
		"historyLink": historyLink,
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

		v := &viewer{Request: r, stream: isStream(r)}
		if v.stream {
			c.stream(w, v, page)
			return
		}

		html, _, err := c.renderOrReadmit(v, page, "page")
		if err != nil {
			writeErrorFrame(w, c.errorFrame(ctx, err))
			return
		}
		w.Header().Set("Content-Type", "text/html; charset=utf-8")
		_, _ = w.Write(html)
	}
}

// renderOrReadmit is like render, but after a refusal it tries once more, with the viewer's present rights.
func (c *Console) renderOrReadmit(v *viewer, page pageFunc, name string) (html []byte, next time.Time, err error) {
	html, next, err = c.render(v, page, name)
	if !auth.Refused(err) {
		return html, next, err
	}

	loggedInAgain := auth.NeedsLogin(err)
	if err := v.readmit(err); err != nil {
		return nil, next, err
	}

	html, next, err = c.render(v, page, name)
	if loggedInAgain && errors.Is(err, rpctypes.ErrInvalidAuthToken) && !errors.Is(err, errTokenIgnored) {
		return nil, next, errNewTokenRefused
	}
	return html, next, err
}

// render executes the template "page" or "body" with the current snapshot. It also returns when
// the page should be rendered again.
func (c *Console) render(v *viewer, page pageFunc, name string) (html []byte, next time.Time, err error) {
	if err := c.updatePrefixes(v); err != nil {
		return nil, next, err
	}

	s, err := c.snapshotFor(v)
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
	v.noteHealth(s.health())
	f := newFrame(v.Request, s)
	if err := page(v, s, &f); err != nil {
		return nil, next, err
	}

	var buf bytes.Buffer
	err = templates().ExecuteTemplate(&buf, name, f)

	pause := time.Until(s.due())
	if !s.outage { // in an outage, a page is slow because it waits for members, and a pause would hide their return
		pause = max(pause, min(renderFactor*v.cost.measure(time.Since(start)), maxAge))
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
