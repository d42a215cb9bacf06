package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fencelock/fencelock/internal/wire/txnstream"
)

// fault is what happens to a request. README.md describes each.
type fault string

const (
	loseRequest    fault = "lose-request"
	loseAnswer     fault = "lose-answer"
	lateAnswer     fault = "late-answer"
	duplicate      fault = "duplicate"
	duplicateLater fault = "duplicate-later"
	hang           fault = "hang"
	refuse         fault = "refuse"
)

// rule applies a fault to the requests that it matches. It is the body of POST /proxies/ID/rules.
type rule struct {
	Fault   fault   `json:"fault"`
	Method  string  `json:"method"`  // the method to match; empty matches any
	Path    string  `json:"path"`    // the path prefix to match
	Count   int     `json:"count"`   // how many requests the rule applies to; 0 means all
	Seconds float64 `json:"seconds"` // how long lateAnswer and hang last; 0 means until the proxy is healed
	Status  int     `json:"status"`  // the status that refuse sends; 503 by default
	Body    string  `json:"body"`    // the body that refuse sends
	Problem string  `json:"problem"` // for refuse: the type of a member's refusal, in place of Body

	only   func(body []byte) bool // if not nil, the rule takes only the matching requests that it accepts
	header http.Header            // the headers that refuse sends
	taken  int
	healed chan struct{} // closed when the rule is removed
}

// refusal returns the answer of the fault refuse.
func (r *rule) refusal() answer {
	a := answer{status: cmp.Or(r.Status, http.StatusServiceUnavailable), header: r.header, body: []byte(r.Body)}
	if r.Problem != "" {
		a.header = http.Header{"Content-Type": {"application/problem+json"}}
		a.body = []byte(`{"type": "#` + r.Problem + `", "detail": "refused by a rule"}`)
	}
	return a
}

// request is a request that a proxy has seen.
type request struct {
	Method string `json:"method"`
	Path   string `json:"path"`
	Query  string `json:"query"`
	Fault  fault  `json:"fault"`  // empty if the request passed through unharmed
	Status int    `json:"status"` // the status of the member's last answer; 0 if there is none yet

	header    http.Header
	url       url.URL
	body      []byte
	arrived   time.Time
	abandoned bool // the sender did not wait for its late answer
}

// txnPath is the only gRPC method that rules apply to. Some of the others are streams, whose body the proxy could not read to its end.
const txnPath = "/etcdserverpb.KV/Txn"

// connKey is the context key of a request's connection.
type connKey struct{}

// openedKey is the context key of the time at which a request's connection was opened.
type openedKey struct{}

// proxy stands in front of one member's HTTP API or gRPC port. It is safe for concurrent use.
type proxy struct {
	scheme    string // of both the proxy and its target
	target    atomic.Pointer[url.URL]
	server    *httptest.Server
	transport *http.Transport
	ctx       context.Context // the context for requests that outlive their senders; ends with the proxy
	cancel    context.CancelFunc

	mu       sync.Mutex
	rules    []*rule
	requests []*request
	kept     []*request // the requests held back for deliver to send
	dropped  time.Time  // see dropConnections
}

func startProxy(target string, grpc bool) (*proxy, error) { return startTLSProxy(target, grpc, nil) }

// startTLSProxy starts a proxy that serves the certificate in cfg, and verifies the member with its CA. If cfg is nil,
// neither side uses TLS.
func startTLSProxy(target string, grpc bool, cfg *tls.Config) (*proxy, error) {
	p := &proxy{scheme: "http", transport: &http.Transport{MaxIdleConnsPerHost: 16, TLSClientConfig: cfg.Clone()}}
	if cfg != nil {
		p.scheme = "https"
	}
	if err := p.setTarget(target); err != nil {
		return nil, err
	}
	p.ctx, p.cancel = context.WithCancel(context.Background())

	p.server = httptest.NewUnstartedServer(p)
	p.server.Config.ErrorLog = log.New(io.Discard, "", 0)
	p.server.Config.ConnContext = func(ctx context.Context, conn net.Conn) context.Context {
		return context.WithValue(context.WithValue(ctx, connKey{}, conn), openedKey{}, time.Now())
	}
	if grpc {
		p.transport.Protocols = new(http.Protocols)
		p.transport.Protocols.SetUnencryptedHTTP2(cfg == nil)
		p.transport.Protocols.SetHTTP2(cfg != nil)
		p.server.Config.Protocols = p.transport.Protocols
	}

	if cfg == nil {
		p.server.Start()
	} else {
		p.server.TLS = cfg
		p.server.EnableHTTP2 = grpc
		p.server.StartTLS()
	}
	return p, nil
}

// setTarget chooses the member that gets the requests from now on.
func (p *proxy) setTarget(target string) error {
	parsed, err := url.Parse(target)
	if err != nil || parsed.Scheme != p.scheme {
		return fmt.Errorf("the target %q is not an %s:// URL", target, p.scheme)
	}
	p.target.Store(parsed)
	return nil
}

// close breaks all connections, and refuses new ones. It may be called twice.
func (p *proxy) close() {
	_ = p.server.Config.Close()
	p.cancel()
	p.server.Close()
	p.transport.CloseIdleConnections()
}

// add adds a rule. If several rules match a request, the latest applies.
func (p *proxy) add(r rule) error {
	if !slices.Contains([]fault{loseRequest, loseAnswer, lateAnswer, duplicate, duplicateLater, hang, refuse}, r.Fault) {
		return fmt.Errorf("unknown fault %q", r.Fault)
	}

	r.healed = make(chan struct{})
	p.mu.Lock()
	defer p.mu.Unlock()
	p.rules = append(p.rules, &r)
	return nil
}

// heal removes all rules, sends late answers, and breaks the connections of hung requests.
func (p *proxy) heal() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, r := range p.rules {
		close(r.healed)
	}
	p.rules = nil
}

// dropConnections acts like a firewall that has lost its state: requests on the connections that are open now hang.
func (p *proxy) dropConnections() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.dropped = time.Now()
}

// deliver sends the member the requests that rules have held back, in order, and returns the statuses of its answers.
func (p *proxy) deliver() ([]int, error) {
	p.mu.Lock()
	kept := p.kept
	p.kept = nil
	p.mu.Unlock()

	statuses := []int{}
	for _, req := range kept {
		answer, err := p.send(req)
		if err != nil {
			return nil, err
		}
		statuses = append(statuses, answer.status)
	}
	return statuses, nil
}

// seen returns the requests so far that have the given method and path prefix. An empty method matches all.
func (p *proxy) seen(method, path string) []request {
	p.mu.Lock()
	defer p.mu.Unlock()
	seen := []request{}
	for _, req := range p.requests {
		if req.matches(method, path) {
			seen = append(seen, *req)
		}
	}
	return seen
}

func (r *request) matches(method, path string) bool {
	return (method == "" || method == r.Method) && strings.HasPrefix(r.Path, path)
}

// admit records a request, and returns the rule that takes it, or nil.
func (p *proxy) admit(req *request, opened time.Time) *rule {
	p.mu.Lock()
	defer p.mu.Unlock()
	req.arrived = time.Now()
	p.requests = append(p.requests, req)

	if opened.Before(p.dropped) {
		req.Fault = hang
		return &rule{Fault: hang}
	}

	for _, r := range slices.Backward(p.rules) {
		if req.matches(r.Method, r.Path) && (r.only == nil || r.only(req.body)) && (r.Count == 0 || r.taken < r.Count) {
			r.taken++
			req.Fault = r.Fault
			if r.Fault == loseRequest || r.Fault == hang || r.Fault == duplicateLater {
				p.kept = append(p.kept, req)
			}
			return r
		}
	}
	return nil
}

func (p *proxy) ServeHTTP(w http.ResponseWriter, in *http.Request) {
	// Rules apply to whole requests, so the proxy refuses the Go client's stream. The client falls back to unary calls, as it does
	// behind any proxy that knows only etcd's methods. Package grpcfault injects the same faults into requests on the stream.
	if in.URL.Path == txnstream.FullMethod {
		http.NotFound(w, in)
		return
	}
	if in.ProtoMajor == 2 && in.URL.Path != txnPath {
		p.pass(w, in, &request{})
		return
	}

	body, err := io.ReadAll(in.Body)
	if err != nil {
		return
	}
	in.Body = io.NopCloser(bytes.NewReader(body))
	req := &request{Method: in.Method, Path: in.URL.Path, Query: in.URL.RawQuery, header: in.Header.Clone(), url: *in.URL, body: body}

	r := p.admit(req, in.Context().Value(openedKey{}).(time.Time))
	if r == nil || r.Fault == duplicateLater {
		p.pass(w, in, req)
		return
	}

	switch r.Fault {
	case refuse:
		r.refusal().write(w)
		return
	case hang:
		r.wait(in.Context())
	case loseAnswer:
		_, _ = p.send(req)
	case duplicate:
		_, _ = p.send(req)
		p.pass(w, in, req)
		return
	case lateAnswer:
		if answer, err := p.send(req); err == nil {
			r.wait(in.Context())
			p.mu.Lock()
			req.abandoned = in.Context().Err() != nil
			p.mu.Unlock()
			answer.write(w)
			return
		}
	}
	breakConnection(in)
}

// breakConnection closes the connection of a request, with all its HTTP/2 streams, unless the sender has given up.
func breakConnection(in *http.Request) {
	if in.Context().Err() == nil {
		_ = in.Context().Value(connKey{}).(net.Conn).Close()
	}
	panic(http.ErrAbortHandler)
}

// wait returns when the rule's seconds have passed, the rule is removed, or ctx ends.
func (r *rule) wait(ctx context.Context) {
	var timeout <-chan time.Time
	if r.Seconds > 0 {
		timeout = time.After(time.Duration(r.Seconds * float64(time.Second)))
	}
	select {
	case <-timeout:
	case <-r.healed:
	case <-ctx.Done():
	}
}

// pass forwards a request as an ordinary proxy does: the answer is streamed, and the member notices if the sender leaves.
func (p *proxy) pass(w http.ResponseWriter, in *http.Request, req *request) {
	forward := httputil.ReverseProxy{
		Rewrite:   func(r *httputil.ProxyRequest) { r.SetURL(p.target.Load()) },
		Transport: p.transport,
		ModifyResponse: func(resp *http.Response) error {
			p.recordStatus(req, resp.StatusCode)
			return nil
		},
		ErrorHandler: func(http.ResponseWriter, *http.Request, error) { breakConnection(in) },
		ErrorLog:     log.New(io.Discard, "", 0),
	}
	forward.ServeHTTP(w, in)
}

// answer is a complete response of the member.
type answer struct {
	status  int
	header  http.Header
	body    []byte
	trailer http.Header
}

// send delivers a request whether or not its sender still waits.
func (p *proxy) send(req *request) (answer, error) {
	target := p.scheme + "://" + p.target.Load().Host + req.url.RequestURI()
	out, err := http.NewRequestWithContext(p.ctx, req.Method, target, bytes.NewReader(req.body))
	if err != nil {
		return answer{}, err
	}
	out.Header = req.header.Clone()

	resp, err := p.transport.RoundTrip(out)
	if err != nil {
		return answer{}, err
	}
	defer resp.Body.Close()

	body, err := io.ReadAll(resp.Body)
	p.recordStatus(req, resp.StatusCode)
	return answer{resp.StatusCode, resp.Header, body, resp.Trailer}, err
}

func (a answer) write(w http.ResponseWriter) {
	maps.Copy(w.Header(), a.header)
	w.WriteHeader(a.status)
	_, _ = w.Write(a.body)
	for name, values := range a.trailer {
		w.Header()[http.TrailerPrefix+name] = values
	}
}

func (p *proxy) recordStatus(req *request, status int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	req.Status = status
}
