package main

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"path/filepath"
	"strings"
	"sync/atomic"
)

func (b *bench) transferCountTable() table {
	t := table{
		title: "What an uncontended transfer sends",
		note: "Requests leave out those that open and renew sessions. " +
			"Commits are all entries of the Raft log, including the members' own.",
		columns: []any{"workload", "way", "requests", "commits"},
	}
	for _, l := range transferLanguages {
		t.rows = append(t.rows, row{name: "transfers in " + l.name + ", counted", measure: func(ctx context.Context, name string) {
			for _, s := range b.selected(b.ownTransfers(l)...) {
				b.attempt(ctx, name, s, func() {
					requests, commits := b.countTransfers(ctx, s)
					printRow(name, s.name, short(requests), short(commits))
				})
			}
		}})
	}
	return t
}

// countTransfers returns the requests and commits of one caller's average transfer. It reads the counters while the caller is
// stopped. The client knows only the leader, so that it hedges no request.
func (b *bench) countTransfers(ctx context.Context, s service) (requests, commits float64) {
	const transfers = 100
	servers := b.servers(ctx, s)
	d := servers.driver
	leader := servers.leader(ctx)

	endpoint := servers.endpoints[leader]
	countRequests := func() float64 { return grpcRequests(ctx, servers.metrics[leader]) }
	if s.usesHTTP() {
		proxy := servers.startCountingProxy(endpoint)
		defer proxy.server.Close()
		endpoint = proxy.url
		countRequests = func() float64 { return float64(proxy.requests.Load()) }
	}
	finish := func() (done int64, requests, commits float64) {
		done = d.send(ctx, "finish").pairs
		servers.settle(ctx)
		return done, countRequests(), metric(ctx, servers.metrics[leader], "etcd_server_proposals_committed_total")
	}

	b.startCallersAt(ctx, []string{endpoint}, workload{callers: 1, clients: 1}, 0, s, d)
	doneBefore, requestsBefore, commitsBefore := finish()
	d.send(ctx, "resume")
	d.await(ctx, doneBefore+transfers)
	done, requests, commits := finish()
	d.stopCallers(ctx)

	n := float64(done - doneBefore)
	return (requests - requestsBefore) / n, (commits - commitsBefore) / n
}

// grpcRequests returns how many reads and transactions a member has received over gRPC, in calls or on streams.
func grpcRequests(ctx context.Context, url string) (sum float64) {
	for _, method := range []string{"Range", "Txn", "Stream"} {
		sum += metric(ctx, url, fmt.Sprintf("grpc_server_msg_received_total{grpc_method=%q", method))
	}
	return sum
}

// countingProxy stands before a member's HTTP API, which has no metric for its requests.
type countingProxy struct {
	url      string
	server   *http.Server
	requests atomic.Int64 // without those for sessions
}

// startCountingProxy starts a proxy for the member with the given client endpoint. It has the member's host and certificate,
// and calls the member as the drivers' user.
func (s *deployment) startCountingProxy(endpoint string) *countingProxy {
	host, _, err := net.SplitHostPort(endpoint)
	check(err)
	files := filepath.Join(s.tlsDir, host)
	certificate := must(tls.LoadX509KeyPair(files+".pem", files+".key"))
	listener := must(tls.Listen("tcp", host+":0", &tls.Config{Certificates: []tls.Certificate{certificate}}))

	silent := log.New(io.Discard, "", 0) // clients hang up when they close
	forward := httputil.NewSingleHostReverseProxy(must(url.Parse(s.httpURL(endpoint))))
	forward.Transport = &http.Transport{TLSClientConfig: s.login(userName(0)).tlsConfig()}
	forward.ErrorLog = silent

	p := &countingProxy{url: "https://" + listener.Addr().String()}
	p.server = &http.Server{ErrorLog: silent, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !strings.HasPrefix(r.URL.Path, "/v1/sessions") {
			p.requests.Add(1)
		}
		forward.ServeHTTP(w, r)
	})}
	go func() { _ = p.server.Serve(listener) }() // until the server is closed
	return p
}
