package httpapi

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"
	"github.com/danielgtaylor/huma/v2/sse"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/holds"
)

// bodyTime is how long a caller may take to send a body.
const bodyTime = 10 * time.Second

// Config is the configuration of an [API].
type Config struct {
	// Client says how to reach the cluster. It must not have a Username: each caller logs
	// in. Its Logger also receives panics, which fail a request but do not end the process.
	Client client.Config

	// Hosts are the names under which the API may be called, besides localhost and IP
	// addresses. Requests for other names are refused, because they may come from a web
	// page that uses DNS rebinding.
	Hosts []string

	// OnBehalf returns a context whose requests to etcd are made as the owner of a
	// verified certificate. Only the process of a member can do that. If it is nil,
	// certificates do not log callers in.
	OnBehalf func(ctx context.Context, of *x509.Certificate) context.Context

	// AsMember returns a context whose requests have the rights of the member in this
	// process. With it, all readers of events share one watch. Without it, those do whose
	// users may read the same prefix.
	AsMember func(context.Context) context.Context

	// Health, if set, returns an error while callers should ask another member. The API
	// then answers 503 at once, instead of waiting for a timeout.
	Health func() error

	// Console is served beside the API, behind the same checks. It may be nil.
	Console http.Handler

	// ConsoleOnly leaves out the API. The console can do less without a login, and is
	// served with certificates that belong to the person who started it.
	ConsoleOnly bool
}

// API is an HTTP handler. It keeps a connection to the cluster but no state between
// requests, so any member can answer the next one.
type API struct {
	client   *client.Client
	holds    *holds.Holds
	logins   *logins
	onBehalf func(context.Context, *x509.Certificate) context.Context
	asMember func(context.Context) context.Context
	health   func() error
	waiting  *waiterQuota // of requests that may wait for a lock
	handler  http.Handler
	doc      *huma.OpenAPI

	feeds *feeds
	log   *slog.Logger // for panics; may be nil

	open    context.Context // canceled by Close, and with it every request
	stop    context.CancelFunc
	running sync.RWMutex // read-locked by each request
}

// New returns an API in front of a cluster. The caller must close it.
func New(cfg Config) (*API, error) {
	if cfg.Client.Username != "" {
		return nil, errors.New("the API has no user of its own: each caller logs in as itself")
	}
	c, err := client.New(cfg.Client)
	if err != nil {
		return nil, err
	}
	held, err := holds.New(c.Etcd(), cfg.Client.Namespace)
	if err != nil {
		return nil, errors.Join(err, c.Close())
	}
	a := &API{
		client:   c,
		holds:    held,
		logins:   newLogins(c.Etcd()),
		waiting:  newWaiterQuota(maxWaiting),
		onBehalf: cfg.OnBehalf,
		health:   cfg.Health,
	}
	a.open, a.stop = context.WithCancel(context.Background())
	a.asMember = cfg.AsMember
	a.feeds = newFeeds()
	a.log = cfg.Client.Logger
	held.OnPanic = a.logPanic
	protect := http.NewCrossOriginProtection()
	protect.SetDenyHandler(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		newProblem(http.StatusForbidden, "cross-origin", "a page of another origin sent this request").write(w)
	}))
	a.handler = onlyHosts(cfg.Hosts, protect.Handler(a.authenticate(a.routes(cfg))))
	return a, nil
}

// ServeHTTP implements [http.Handler].
func (a *API) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if !a.running.TryRLock() { // Close waits for a request
		stopping().write(w)
		return
	}
	defer a.running.RUnlock()
	if a.open.Err() != nil {
		stopping().write(w)
		return
	}
	if a.health != nil && strings.HasPrefix(r.URL.Path, "/v1/") {
		if err := a.health(); err != nil {
			unavailable(err.Error() + "; ask another member").write(w)
			return
		}
	}
	if r.ContentLength != 0 {
		_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(bodyTime))
	}
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	defer context.AfterFunc(a.open, cancel)()
	a.serve(w, r.WithContext(ctx))
}

// Close cancels all requests, waits for them, and closes the connection to the cluster.
// It may be called twice.
func (a *API) Close() error {
	a.stop()
	a.running.Lock()
	defer a.running.Unlock()
	a.holds.Close()
	return a.client.Close()
}

// OpenAPI returns the OpenAPI 3.1 description of the API, in YAML.
func (a *API) OpenAPI() ([]byte, error) { return a.doc.YAML() }

// routes returns a handler for all operations and the console.
func (a *API) routes(cfg Config) http.Handler {
	mux := http.NewServeMux()
	if cfg.Console != nil {
		mux.Handle("/{$}", cfg.Console)
		mux.Handle("/console", cfg.Console)
		mux.Handle("/console/", cfg.Console)
	}
	if cfg.ConsoleOnly {
		return mux
	}
	config := huma.DefaultConfig("fencelock", "1")
	config.Info.Description = "Locks whose tokens your data can check."
	config.DocsPath, config.SchemasPath = "", ""
	config.RejectUnknownQueryParameters = true // a misspelled ttl must not become the default
	config.CreateHooks = nil                   // they would add $schema to the responses
	config.Transformers = []huma.Transformer{explain}
	api := humago.New(mux, config)
	a.doc = api.OpenAPI()

	route(a, api, "acquire", "POST /v1/locks/{lock...}", "Take a lock, or a semaphore's permit", a.acquire, 409, 423, 507)
	route(a, api, "renew", "PUT /v1/locks/{lock...}", "Renew a lock that you hold", a.renew, 409, 428, 507)
	route(a, api, "release", "DELETE /v1/locks/{lock...}", "Release a lock, or stop waiting for it", a.release, 409, 428)
	route(a, api, "inspect", "GET /v1/locks/{lock...}", "See who holds a lock, who waits, and why it is stuck", a.inspect)
	route(a, api, "locks", "GET /v1/locks", "List locks", a.listLocks)
	route(a, api, "break", "POST /v1/break/{lock...}", "Take a lock away from its holder", a.breakLock, 409, 500, 507)
	route(a, api, "get", "GET /v1/kv/{lock...}", "Read a record behind a lock", a.get, 404, 409, 428)
	route(a, api, "list", "GET /v1/records/{lock...}", "Read several records behind a lock, at one revision", a.list, 409, 413, 428)
	route(a, api, "put", "PUT /v1/kv/{lock...}", "Write a record behind a lock", a.put, 409, 412, 413, 428, 500, 507)
	route(a, api, "delete", "DELETE /v1/kv/{lock...}", "Delete a record behind a lock", a.delete, 404, 409, 412, 428, 500, 507)
	route(a, api, "cluster", "GET /v1/cluster", "Identify the cluster, without a login", a.cluster)
	sse.Register(api, huma.Operation{OperationID: "events", Method: http.MethodGet, Path: "/v1/events", Summary: "Watch locks change"},
		map[string]any{"change": Change{}, "alive": Alive{}, "failed": Failed{}}, a.events)

	a.doc.Paths["/v1/locks/{lock...}"].Post.Description = "Only 200 means that you hold it. 423 says who does. Without an id a request that is refused leaves nothing; with one its claim waits on, for ttl seconds after the last request."
	a.doc.Paths["/v1/kv/{lock...}"].Put.RequestBody.Required = false // a value may be empty
	for pattern, item := range a.doc.Paths {                         // OpenAPI does not know the mux's "..."
		delete(a.doc.Paths, pattern)
		a.doc.Paths[strings.ReplaceAll(pattern, "...}", "}")] = item
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if path.Clean(r.URL.Path) != r.URL.Path { // the mux would redirect, and clients would follow with a GET, whose 200 grants no lock
			newProblem(http.StatusBadRequest, "invalid-name", "the path has an empty segment, or one of dots").write(w)
			return
		}
		if strings.HasPrefix(r.URL.Path, "/v1/") && !strings.HasPrefix(r.URL.Path, "/v1/kv/") && hasBody(w, r) {
			newProblem(http.StatusBadRequest, "body", "this request takes no body: its parameters belong in the URL, after a question mark").write(w)
			return
		}
		mux.ServeHTTP(w, r)
	})
}

// hasBody reports whether a request has a body that is not empty. The server notices that a
// client has disconnected only after it has read the whole body.
func hasBody(w http.ResponseWriter, r *http.Request) bool {
	if r.ContentLength >= 0 {
		return r.ContentLength > 0
	}
	n, err := io.ReadFull(r.Body, make([]byte, 1))
	_ = http.NewResponseController(w).SetReadDeadline(time.Time{}) // the request may wait
	return n > 0 || !errors.Is(err, io.EOF)
}

// route registers one operation. The refusals are the statuses that it may return besides
// 400, 401, 403, 429 and 503.
func route[In, Out any](a *API, api huma.API, id, pattern, summary string, serve func(context.Context, *In) (*Out, error), refusals ...int) {
	method, path, _ := strings.Cut(pattern, " ")
	op := huma.Operation{OperationID: id, Method: method, Path: path, Summary: summary, Errors: append(refusals, 400, 401, 403, 429, 503), MaxBodyBytes: maxValue, BodyReadTimeout: bodyTime}
	huma.Register(api, op, func(ctx context.Context, in *In) (*Out, error) {
		out, err := serve(ctx, in)
		if err != nil {
			return nil, a.answer(ctx, err)
		}
		return out, nil
	})
}

// Server returns an HTTP server for the API that disconnects clients with slow or
// oversized headers.
func Server(handler http.Handler) *http.Server {
	return &http.Server{
		Handler:           handler,
		ReadHeaderTimeout: 5 * time.Second,
		IdleTimeout:       2 * time.Minute,
		MaxHeaderBytes:    16 << 10,
		ConnState:         limitSendBuffer,
	}
}

// onlyHosts refuses requests for unknown host names, which may be a sign of DNS
// rebinding. IP addresses and localhost cannot be rebound.
func onlyHosts(names []string, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		host := r.Host
		if h, _, err := net.SplitHostPort(host); err == nil {
			host = h
		}
		_, err := netip.ParseAddr(strings.Trim(host, "[]"))
		if err != nil && !strings.EqualFold(host, "localhost") && !slices.ContainsFunc(names, func(name string) bool { return strings.EqualFold(name, host) }) {
			newProblem(http.StatusMisdirectedRequest, "unknown-host", fmt.Sprintf("this API is not known as %.100q: name it in --http-hosts", host)).write(w)
			return
		}
		next.ServeHTTP(w, r)
	})
}
