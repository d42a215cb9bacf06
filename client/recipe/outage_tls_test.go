package recipe_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/recipe"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/netfault"
	"github.com/fencelock/fencelock/internal/test/require"
)

// tlsFront terminates TLS in front of a member, and can refuse handshakes.
type tlsFront struct {
	*netfault.Proxy // between clients and the front
	roots           *x509.CertPool
	refusing        atomic.Bool
}

func newTLSFront(t *testing.T, member string) *tlsFront {
	donor := httptest.NewTLSServer(nil) // provides a certificate for 127.0.0.1
	donor.Close()
	f := &tlsFront{roots: x509.NewCertPool()}
	f.roots.AddCert(donor.Certificate())

	config := &tls.Config{Certificates: donor.TLS.Certificates, NextProtos: []string{"h2"}}
	config.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) {
		if f.refusing.Load() {
			return nil, errors.New("refused")
		}
		return nil, nil
	}

	listener := require.Must(tls.Listen("tcp", "127.0.0.1:0", config))(t)
	t.Cleanup(func() { _ = listener.Close() })
	go func() {
		for {
			outer, err := listener.Accept()
			if err != nil {
				return
			}
			go forward(outer, member)
		}
	}()

	f.Proxy = netfault.New(t, listener.Addr().String())
	return f
}

func forward(outer net.Conn, address string) {
	defer outer.Close()
	inner, err := net.Dial("tcp", address)
	if err != nil {
		return
	}

	go func() {
		defer inner.Close()
		_, _ = io.Copy(inner, outer)
	}()
	_, _ = io.Copy(outer, inner)
}

// A failed handshake is an outage for a client that has been connected, and an error for one that has not.
func TestLeadWaitsOutAPassingTLSError(t *testing.T) {
	t.Parallel()
	front := newTLSFront(t, clustertest.Start(t, 1).Endpoint(0)) // never secured, since the front terminates TLS
	trusting := func(roots *x509.CertPool) *client.Client {
		config := &tls.Config{RootCAs: roots}
		return newClientWith(t, client.Config{Endpoints: []string{front.Addr()}, TLS: config, RequestTimeout: 500 * time.Millisecond})
	}
	lead := func(c *client.Client) error {
		ctx, stop := context.WithCancel(bounded(t))
		defer stop()
		return recipe.Lead(ctx, c, recipe.Election{Name: "scheduler"}, func(context.Context, *client.Lock) error {
			stop()
			return nil
		})
	}

	wrongCA := goCall(func() error { return lead(trusting(x509.NewCertPool())) })
	c := trusting(front.roots)
	eventually(t, "it is connected", func() bool { return errOf(c.Holders(t.Context(), "scheduler")) == nil })
	if err := locktest.Await(t, wrongCA, "the error for a wrong CA"); err == nil || !strings.Contains(err.Error(), "unknown authority") {
		t.Errorf("with a wrong CA: got %v, want the error of the handshake", err)
	}

	front.refusing.Store(true)
	front.Reset()
	led := goCall(func() error { return lead(c) })
	watched := goCall(func() error {
		for _, err := range recipe.WatchLeader(bounded(t), c, "scheduler") {
			return err
		}
		return errors.New("no result")
	})
	working, stop := context.WithCancel(bounded(t))
	defer stop()
	worked := goCall(func() error {
		return recipe.Partition(working, c, recipe.Group{Name: "orders", Partitions: 1}, func(context.Context, *client.Lock, int) error {
			stop()
			return nil
		})
	})

	for failed := 0; failed < 3; { // each takes a request timeout
		if _, err := c.Holders(bounded(t), "scheduler"); err == nil {
			t.Fatal("the front has not refused the client")
		} else if strings.Contains(err.Error(), "tls: ") {
			failed++
		}
	}

	front.refusing.Store(false)
	if err := locktest.Await(t, watched, "WatchLeader"); err != nil {
		t.Errorf("after the outage: got %v, want WatchLeader to go on", err)
	}
	wantError(t, "Lead, after the outage", locktest.Await(t, led, "Lead"), context.Canceled)
	wantError(t, "Partition, after the outage", locktest.Await(t, worked, "Partition"), context.Canceled)
}
