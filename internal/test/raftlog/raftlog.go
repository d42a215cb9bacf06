// Package raftlog lets a test count the entries that it adds to a member's Raft log.
package raftlog

import (
	"context"
	"encoding/json"
	"net"
	"net/http"
	"path/filepath"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/version"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/fencelock/fencelock/internal/test/require"
)

// Index returns the number of entries in the log of the member at endpoint, which must not use TLS.
// It first calls [AwaitVersion].
func Index(ctx context.Context, t testing.TB, endpoint string) uint64 {
	t.Helper()
	AwaitVersion(t, endpoint)

	conn, err := grpc.NewClient(endpoint, grpc.WithTransportCredentials(insecure.NewCredentials()))
	require.NoError(t, err)
	defer conn.Close()

	status, err := pb.NewMaintenanceClient(conn).Status(ctx, &pb.StatusRequest{})
	require.NoError(t, err)
	return status.RaftIndex
}

// AwaitVersion waits for the entry in which etcd records the version of a new cluster, which can come up to 4 s after the member is ready.
// The endpoint may also be the absolute path of a socket.
func AwaitVersion(t testing.TB, endpoint string) {
	t.Helper()
	require.Eventually(t, time.Minute, 10*time.Millisecond, "the cluster has a version", func() bool { return hasVersion(t, endpoint) })
}

func hasVersion(t testing.TB, endpoint string) bool {
	t.Helper()
	network := "tcp"
	if filepath.IsAbs(endpoint) {
		network = "unix"
	}
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, endpoint)
	}

	web := &http.Client{Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}
	resp, err := web.Get("http://localhost/version")
	require.NoError(t, err)
	defer resp.Body.Close()

	var versions version.Versions
	require.NoError(t, json.NewDecoder(resp.Body).Decode(&versions))
	return versions.Cluster != "not_decided"
}
