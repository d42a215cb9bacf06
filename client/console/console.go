package console

import (
	"bytes"
	"compress/gzip"
	"context"
	"embed"
	"errors"
	"fmt"
	"html/template"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing/keys"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
	"github.com/fencelock/fencelock/fencing/panics"
)

// Path is the path of the list of locks. All other pages are below it.
const Path = "/console"

// drawFactor is how many times as long as drawing a page took its viewer waits before the
// next one, so that many viewers leave the member time for its own work.
const drawFactor = 5

const (
	maxZipped    = 16 // responses that are compressed at the same time: a compressor takes about 1 MB
	maxLockPages = 4  // pages of single locks that read etcd's history at the same time
)

// Config is the configuration of a [Console].
type Config struct {
	// Client says how to reach the cluster. It has no Username: viewers log in
	// themselves. Its Logger also receives panics of background goroutines, which fail a page
	// but do not end the process.
	Client client.Config

	// Break allows breaking locks without a login.
	Break bool

	// AsMember returns a context whose requests have the rights of the member in this
	// process. Without it, the console knows nothing about the last hour of a cluster
	// with users.
	AsMember func(context.Context) context.Context
}

// Console serves the pages. The caller must have checked the request's host and origin,
// and must pass the sender's rights in the request's context.
type Console struct {
	config   Config
	client   *client.Client
	space    keys.Space
	recorder *recorder
	mux      http.ServeMux

	open context.Context // until Close
	stop context.CancelFunc
	work sync.WaitGroup

	zipping chan struct{} // has a value for each compressed response

	mu    sync.Mutex
	feeds map[feedKey]*feed
}

//go:embed page.html lock.html cluster.html style.css script.js
var files embed.FS

var pages = template.Must(template.New("").Funcs(template.FuncMap{"who": Who, "long": long, "clock": clock, "thousands": thousands}).ParseFS(files, "*.html"))

// New returns a console. The caller must close it.
func New(cfg Config) (*Console, error) {
	space, err := keys.NewSpace(cfg.Client.Namespace)
	if err != nil {
		return nil, err
	}
	c, err := client.New(cfg.Client)
	if err != nil {
		return nil, err
	}
	s := &Console{config: cfg, client: c, space: space, feeds: map[feedKey]*feed{}}
	s.zipping = make(chan struct{}, maxZipped)
	s.recorder = &recorder{etcd: c.Etcd(), space: space, inMember: cfg.AsMember != nil}
	if cfg.AsMember == nil {
		cfg.AsMember = func(ctx context.Context) context.Context { return ctx }
	}
	s.open, s.stop = context.WithCancel(context.Background())
	s.work.Go(func() {
		record := func() error {
			s.recorder.run(s.open, cfg.AsMember)
			return nil
		}
		for s.catch(record) != nil {
			outcome.Pause(s.open, sampleEvery)
		}
	})
	s.mux.Handle("GET /{$}", http.RedirectHandler(Path, http.StatusSeeOther))
	s.mux.Handle("GET "+Path, s.live(limited(1, func(*http.Request) view { return s.locksPage })))
	s.mux.Handle("GET "+Path+"/lock", s.live(limited(maxLockPages, s.lockPage)))
	s.mux.Handle("GET "+Path+"/cluster", s.live(func(*http.Request) view { return s.clusterPage }))
	s.mux.HandleFunc("POST "+Path+"/break", s.breakLock)
	for _, name := range []string{"style.css", "script.js"} {
		s.mux.HandleFunc("GET "+Path+"/"+name, func(w http.ResponseWriter, r *http.Request) { http.ServeFileFS(w, r, files, name) })
	}
	return s, nil
}

// catch calls f. If f panics, catch logs that and returns it as an error.
func (s *Console) catch(f func() error) error {
	err := panics.Catch(f)
	if p, ok := errors.AsType[*panics.Error](err); ok && s.config.Client.Logger != nil {
		s.config.Client.Logger.Error("panic in the console", "panic", p.Value, "stack", string(p.Stack))
	}
	return err
}

// Close ends all open pages. It may be called twice.
func (s *Console) Close() error {
	s.stop()
	s.work.Wait()
	return s.client.Close()
}

// ServeHTTP implements [http.Handler].
func (s *Console) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	h := w.Header()
	h.Set("Content-Security-Policy", "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; img-src data:; form-action 'self'; base-uri 'none'; frame-ancestors 'none'")
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Referrer-Policy", "same-origin")
	h.Set("Cache-Control", "no-cache")
	h.Set("Vary", "Accept, Accept-Encoding")
	s.mux.ServeHTTP(w, r)
}

// frame is the part that all pages have in common.
type frame struct {
	View    string // the template's name
	Title   string // of the browser window
	User    string
	Host    string
	At      time.Time
	Fault   string // why the page is out of date; empty: it is up to date
	Full    bool   // the alarm NOSPACE is on
	Stuck   int    // number of stuck locks
	Up, All int    // number of members; All is 0 if unknown
	Page    any
}

// view fills in the frame and the page from a scene. It is called repeatedly for the same
// viewer.
type view func(r *http.Request, s *scene, f *frame) error

// limited lets at most n viewers fill in a kind of page at the same time: the member in this
// process needs the processor and the memory, too.
func limited(n int, open func(*http.Request) view) func(*http.Request) view {
	running := make(chan struct{}, n)
	return func(r *http.Request) view {
		v := open(r)
		return func(r *http.Request, now *scene, f *frame) error {
			select {
			case running <- struct{}{}:
				defer func() { <-running }()
				return v(r, now, f)
			case <-r.Context().Done():
				return r.Context().Err()
			}
		}
	}
}

// live serves a page: once, or as a stream of events, one for each change. Nothing is queued
// for a slow viewer: it skips scenes.
func (s *Console) live(open func(*http.Request) view) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithCancel(r.Context())
		defer cancel()
		defer context.AfterFunc(s.open, cancel)()
		r = r.WithContext(ctx)
		events := r.Header.Get("Accept") == "text/event-stream"
		if strings.Contains(r.Header.Get("Accept-Encoding"), "gzip") {
			select {
			case s.zipping <- struct{}{}:
				defer func() { <-s.zipping }()
				w.Header().Set("Content-Encoding", "gzip")
				zip := gzip.NewWriter(w)
				defer zip.Close()
				w = zipped{w, zip}
			default:
			}
		}
		feed, v := s.feedOf(r), open(r)
		var last []byte
		var shown time.Time // of the last scene; a blocked write must not keep the scene itself
		for {
			var text []byte
			now, err := feed.after(ctx, shown)
			began := time.Now()
			if err == nil {
				shown = now.at
				text, err = s.draw(v, r, now, events)
			}
			if err == nil && !bytes.Equal(text, last) {
				last = text
				err = send(w, text, events)
			}
			if err != nil && last == nil {
				s.refuse(w, err)
			}
			if err != nil || !events {
				return
			}
			outcome.Pause(ctx, min(drawFactor*time.Since(began), mostRest))
		}
	}
}

// zipped compresses everything that is written in one stream. A page that is sent
// repeatedly therefore takes little more than its changes.
type zipped struct {
	http.ResponseWriter
	zip *gzip.Writer
}

func (z zipped) Write(text []byte) (int, error) {
	n, err := z.zip.Write(text)
	return n, errors.Join(err, z.zip.Flush())
}

// Unwrap lets http.ResponseController flush.
func (z zipped) Unwrap() http.ResponseWriter { return z.ResponseWriter }

func send(w http.ResponseWriter, text []byte, event bool) error {
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	if event {
		w.Header().Set("Content-Type", "text/event-stream")
		text = fmt.Appendf(nil, "data: %s\n\n", bytes.ReplaceAll(text, []byte("\n"), []byte("\ndata: ")))
	}
	if _, err := w.Write(text); err != nil {
		return err
	}
	return http.NewResponseController(w).Flush()
}

// draw returns a page, or only its body.
func (s *Console) draw(v view, r *http.Request, now *scene, body bool) ([]byte, error) {
	user, _, _ := r.BasicAuth()
	f := frame{User: user, Host: r.Host, At: now.at}
	if now.known.Before(now.at) {
		f.Fault = "No answer from the cluster. Showing the state as of " + now.known.Format("15:04:05") + "."
	}
	for _, l := range now.locks {
		if l.Why != "" {
			f.Stuck++
		}
	}
	if samples := s.recorder.all(); len(samples) > 0 {
		members := samples[len(samples)-1].members
		f.Full = len(alarmed(members, etcdserverpb.AlarmType_NOSPACE)) > 0
		f.All = len(members)
		f.Up = len(slices.DeleteFunc(slices.Clone(members), func(m member) bool { return !m.Up }))
	}
	if err := v(r, now, &f); err != nil {
		return nil, err
	}
	name := "page"
	if body {
		name = "body"
	}
	var text bytes.Buffer
	err := pages.ExecuteTemplate(&text, name, f)
	return text.Bytes(), err
}

// feedOf returns the feed shared by all viewers who are the same user as the sender.
func (s *Console) feedOf(r *http.Request) *feed {
	user := ""
	if loggedIn(r.Context()) {
		if user, _, _ = r.BasicAuth(); user == "" {
			user = r.TLS.PeerCertificates[0].Subject.CommonName
		}
	}
	f, _ := s.feed(r.Context(), feedKey{user: user}, func(ctx context.Context, f *feed) error { return s.relay(ctx, f, user) })
	return f
}

// feed returns a running feed. If there is none, it starts one with the credentials in ctx.
func (s *Console) feed(ctx context.Context, key feedKey, run func(context.Context, *feed) error) (f *feed, started bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if f := s.feeds[key]; f != nil && !f.isOver() {
		return f, false
	}
	f = &feed{client: s.client, space: s.space, next: make(chan struct{}), used: time.Now()}
	s.feeds[key] = f
	md, _ := metadata.FromOutgoingContext(ctx)
	ctx = metadata.NewOutgoingContext(s.open, md)
	s.work.Go(func() { f.publish(nil, s.catch(func() error { return run(ctx, f) })) })
	return f, true
}

// loggedIn reports whether a request carries the rights of an etcd user.
func loggedIn(ctx context.Context) bool {
	md, _ := metadata.FromOutgoingContext(ctx)
	return len(md.Get(rpctypes.TokenFieldNameGRPC)) > 0 || len(md.Get("fencelock-behalf-bin")) > 0
}

// wantsLogin reports whether err means that the viewer has to log in, or to log in again.
func wantsLogin(err error) bool {
	return errors.Is(err, rpctypes.ErrUserEmpty) || errors.Is(err, rpctypes.ErrInvalidAuthToken) || errors.Is(err, rpctypes.ErrAuthOldRevision)
}

// refuse responds to a request for a page that cannot be drawn.
func (s *Console) refuse(w http.ResponseWriter, err error) {
	status, text := http.StatusServiceUnavailable, "The cluster has no majority, or is unreachable. Reload this page to try again."
	switch {
	case errors.Is(err, rpctypes.ErrPermissionDenied):
		status, text = http.StatusForbidden, "Your roles do not give you access to this page: see fencelock auth grant."
	case wantsLogin(err):
		status, text = http.StatusUnauthorized, "This cluster has users: log in as one of them."
		w.Header().Set("WWW-Authenticate", `Basic realm="fencelock"`)
	case errors.As(err, new(*panics.Error)):
		status, text = http.StatusInternalServerError, "This page has failed because of a bug in fencelock. The log has the details."
	case errors.Is(err, rpctypes.ErrNoSpace):
		status, text = http.StatusInsufficientStorage, "The store is full: only holders can be broken. See the cluster page for what to do."
	case errors.Is(err, errNoLock):
		status, text = http.StatusNotFound, "Choose a lock from the list."
	}
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.WriteHeader(status)
	_ = pages.ExecuteTemplate(w, "page", frame{View: "refused", Title: http.StatusText(status), At: time.Now(), Page: text})
}
