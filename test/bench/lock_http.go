package main

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

const httpPort = ":2382"

// httpClient uses the HTTP API of one member, as docs/http.md describes it.
type httpClient struct {
	http     *http.Client
	base     string
	ttl      time.Duration
	ctx      context.Context // ends when the client is closed
	renewing sync.WaitGroup
}

// dialHTTP returns a client for a random member.
func dialHTTP(_ context.Context, to target) serviceClient {
	host, _, err := net.SplitHostPort(to.endpoints[rand.N(len(to.endpoints))])
	check(err)
	ctx, stop := context.WithCancel(context.Background())
	c := &httpClient{http: &http.Client{Transport: &http.Transport{}}, base: "http://" + host + httpPort + "/v1/", ttl: to.ttl, ctx: ctx}
	return serviceClient{open: c.open, close: func() {
		stop()
		c.renewing.Wait()
		c.http.CloseIdleConnections()
	}}
}

// open opens a session, and renews it until the client is closed. The session counts as
// lost once a renewal has failed.
func (c *httpClient) open(ctx context.Context) (session, error) {
	opened, err := c.call(ctx, http.MethodPost, fmt.Sprintf("sessions?ttl=%.0f", c.ttl.Seconds()))
	if err != nil {
		return session{}, err
	}
	id := opened.Get("Session")
	var lost atomic.Bool
	c.renewing.Go(func() {
		for !lost.Load() {
			sleep(c.ctx, c.ttl/3)
			_, err := c.call(c.ctx, http.MethodPut, "sessions/"+id)
			lost.Store(err != nil)
		}
	})
	var requests atomic.Int64
	lock := func(ctx context.Context, name string) (heldLock, error) {
		l := httpLock{c, fmt.Sprintf("locks/%s?session=%s&request=%d", name, id, requests.Add(1))}
		_, err := c.call(ctx, http.MethodPost, l.path)
		if err != nil {
			_ = l.Unlock(ctx) // the claim may exist
		}
		return l, err
	}
	return session{lock: lock, lost: lost.Load}, nil
}

// call sends a request, and returns the headers of a successful response.
func (c *httpClient) call(ctx context.Context, method, path string) (http.Header, error) {
	request, err := http.NewRequestWithContext(ctx, method, c.base+path, nil)
	if err != nil {
		return nil, err
	}
	response, err := c.http.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if response.StatusCode >= 300 {
		return nil, fmt.Errorf("%s %s: %s: %s", method, path, response.Status, body)
	}
	return response.Header, err
}

type httpLock struct {
	client *httpClient
	path   string // names the lock, the session and the request
}

func (l httpLock) Unlock(ctx context.Context) error {
	_, err := l.client.call(ctx, http.MethodDelete, l.path)
	return err
}
