package console

import (
	"context"
	"embed"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cmd/internal/auth"
	"github.com/fencelock/fencelock/internal/admin"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/wire/keys"
	"github.com/fencelock/fencelock/internal/wire/outgoing"
)

// Path is the path of the list of locks. All other pages are below it.
const Path = "/console"

// requestTimeout limits the requests that the console sends to etcd itself.
const requestTimeout = 5 * time.Second

//go:embed *.html style.css script.js
var files embed.FS

// Config is the configuration of a [Console].
type Config struct {
	// Client says how to reach the cluster. It has no Username: viewers log in themselves.
	Client client.Config

	// Break allows breaking locks without a login.
	Break bool
}

// Console serves the pages. The caller must check each request's host and origin, pass the
// viewer's credentials in its context, and recover from panics, as package gateway does.
type Console struct {
	config Config
	client *client.Client
	core   *core.Core // the client's internals
	admin  *admin.Client
	space  keys.Space
	mux    http.ServeMux

	open context.Context // canceled by Close
	stop context.CancelFunc

	// These semaphores limit the console's use of CPU and memory, which it may share with a member.
	compressing    chan struct{}
	listing        chan struct{}
	readingHistory chan struct{}

	caches  idleMap[string, *cache] // keyed by the quoted prefixes
	surveys idleMap[outgoing.Caller, *surveyCache]

	// knownMembers comes from the last survey, whatever its login. It only says whom to ask if no endpoint lists the members.
	knownMembers atomic.Pointer[[]member]
}

// New returns a console. The caller must close it.
func New(cfg Config) (*Console, error) {
	space, err := keys.NewSpace(cfg.Client.Namespace)
	if err != nil {
		return nil, err
	}
	locks, err := auth.NewClient(cfg.Client)
	if err != nil {
		return nil, err
	}

	c := &Console{
		config:         cfg,
		client:         locks,
		core:           core.Of(locks),
		admin:          admin.New(admin.Config{Etcd: locks.Etcd(), Timeout: requestTimeout}),
		space:          space,
		compressing:    make(chan struct{}, maxCompressors),
		listing:        make(chan struct{}, 1),
		readingHistory: make(chan struct{}, maxHistoryReads),
	}
	c.open, c.stop = context.WithCancel(context.Background())

	c.mux.Handle("GET /{$}", http.RedirectHandler(Path, http.StatusSeeOther))
	c.mux.Handle("GET "+Path+"/{$}", http.RedirectHandler(Path, http.StatusSeeOther))
	c.mux.Handle("GET "+Path, c.handle(c.locksPage))
	c.mux.Handle("GET "+Path+"/lock", c.handle(c.lockPage))
	c.mux.Handle("GET "+Path+"/jobs", c.handle(c.jobsPage))
	c.mux.Handle("GET "+Path+"/history", c.handle(c.historyPage))
	c.mux.Handle("GET "+Path+"/cluster", c.handle(newClusterPage))
	c.mux.HandleFunc("POST "+Path+"/break", c.breakClaim)
	c.mux.HandleFunc("GET "+failedBreakPath, serveFailedBreak)
	for _, name := range []string{"style.css", "script.js"} {
		c.mux.HandleFunc("GET "+Path+"/"+name, func(w http.ResponseWriter, r *http.Request) { http.ServeFileFS(w, r, files, name) })
	}

	return c, nil
}

// Close ends all open pages. It may be called twice.
func (c *Console) Close() error {
	c.stop()
	return c.client.Close()
}

const contentSecurityPolicy = "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; img-src data:; " +
	"form-action 'self'; base-uri 'none'; frame-ancestors 'none'"

// ServeHTTP implements [http.Handler].
func (c *Console) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	setHeaders(w.Header())
	c.mux.ServeHTTP(w, r)
}

// ServeLoginError responds with a page that says why a viewer could not log in.
func (c *Console) ServeLoginError(w http.ResponseWriter, r *http.Request, err error) {
	setHeaders(w.Header())
	c.serveLoginError(w, r, err)
}

func setHeaders(h http.Header) {
	h.Set("Content-Security-Policy", contentSecurityPolicy)
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Referrer-Policy", "same-origin")
	h.Set("Vary", "Accept, Accept-Encoding")
}
