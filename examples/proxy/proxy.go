package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"time"

	"github.com/fencelock/fencelock/fencing/httpfence"
)

// maxRequest limits a request's body, which is kept in memory.
const maxRequest = 16 << 20

type proxy struct {
	service *url.URL
	lock    string
	timeout time.Duration   // of a caller
	settle  time.Duration   // 0 means forever
	running context.Context // ends with the proxy; it is not the context of any caller
}

// handler has the layers in the only safe order: whatever can give up is outside the fence.
func (p *proxy) handler(fence httpfence.Fence) http.Handler {
	forward := &httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.SetURL(p.service)
			r.Out.Header.Del("Upgrade") // an upgraded connection has no answer that ends its work
		},
		// With a connection for each request, nothing is sent twice, and a connection that the
		// service has closed while it was idle does not look like a broken write.
		Transport:      &http.Transport{DisableKeepAlives: true},
		ModifyResponse: readAnswer,
		ErrorHandler:   p.failed,
	}
	// httpfence only sees the requests that are made with its context. This proxy decides for
	// itself how long the guard stays closed, so it uses its own.
	detached := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { forward.ServeHTTP(w, r.WithContext(p.running)) })
	fenced := httpfence.Handler(func(*http.Request) string { return p.lock }, fence, detached)
	return readRequest(http.TimeoutHandler(fenced, p.timeout, "outcome unknown: the service may still be working\n"))
}

// readRequest passes on only complete requests.
func readRequest(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxRequest))
		if err != nil {
			http.Error(w, "read the request: "+err.Error(), http.StatusBadRequest)
			return
		}
		r = r.Clone(r.Context())
		r.Body = io.NopCloser(bytes.NewReader(body))
		r.ContentLength = int64(len(body))
		r.TransferEncoding = nil
		r.Header.Del("Expect")
		next.ServeHTTP(w, r)
	})
}

// readAnswer waits for the end of the service's answer, which is the end of its work.
func readAnswer(resp *http.Response) error {
	defer resp.Body.Close()
	if resp.StatusCode == http.StatusBadGateway || resp.StatusCode == http.StatusGatewayTimeout {
		return fmt.Errorf("a proxy in front of the service has given up: %s", resp.Status)
	}
	body, err := io.ReadAll(resp.Body)
	resp.Body = io.NopCloser(bytes.NewReader(body))
	return err
}

// failed answers a request for which there is no complete answer. It runs inside the fence,
// so the guard stays closed until it returns.
func (p *proxy) failed(w http.ResponseWriter, r *http.Request, err error) {
	var op *net.OpError
	notSent := errors.As(err, &op) && op.Op == "dial"
	onlyReads := r.Method == http.MethodGet || r.Method == http.MethodHead || r.Method == http.MethodOptions
	if notSent || onlyReads {
		log.Printf("%s %q: %v", r.Method, r.URL.Path, err)
	} else {
		log.Printf("%s %q: %v; the service may still be working, so newer holders are kept out", r.Method, r.URL.Path, err)
		var settled <-chan time.Time
		if p.settle > 0 {
			settled = time.After(p.settle)
		}
		select {
		case <-settled:
		case <-p.running.Done():
		}
	}
	http.Error(w, "the service has not answered", http.StatusBadGateway)
}
