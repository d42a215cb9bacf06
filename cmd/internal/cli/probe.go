package cli

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/members"
	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

const (
	// probeTime is the timeout for probing all endpoints after a command has failed.
	probeTime = time.Second

	// refusalAfter is how long a command may take before the endpoints are probed. Most
	// commands take less.
	refusalAfter = 200 * time.Millisecond

	// probedEndpoints is the maximum number of endpoints that are probed.
	probedEndpoints = 16
)

// whyNoAnswer returns what is wrong with each endpoint after a command got no answer.
// etcd's client only reports a timeout.
func (a *app) whyNoAnswer(ctx context.Context, err error) []string {
	silent := isAny(err, fencing.ErrUnavailable, fencing.ErrUncertain, context.DeadlineExceeded)
	if a.told || a.cluster == nil || !silent || isAny(err, client.ErrLocked, context.Canceled) || ctx.Err() != nil {
		return nil
	}
	var notes []string
	for i, fault := range probeAll(ctx, *a.cluster) {
		if fault != nil {
			notes = append(notes, a.cluster.Endpoints[i]+": "+advice(fault))
		}
	}
	return notes
}

// tellOfRefusal reports early if all endpoints refuse connections. The command continues
// to try, because they may be restarting. The caller must call end when the command is
// done.
func (a *app) tellOfRefusal(ctx context.Context) (end func()) {
	ctx, cancel := context.WithCancel(ctx)
	var telling sync.WaitGroup
	telling.Go(func() {
		if a.told || !outcome.Pause(ctx, refusalAfter) {
			return
		}
		faults := probeAll(ctx, *a.cluster)
		if slices.ContainsFunc(faults, func(err error) bool { return !errors.Is(err, syscall.ECONNREFUSED) }) {
			return
		}
		a.told = true
		for i, err := range faults {
			a.note(a.cluster.Endpoints[i] + ": " + advice(err))
		}
		a.note("still trying, in case they restart")
	})
	return func() {
		cancel()
		telling.Wait()
	}
}

// probeAll probes the first endpoints at the same time.
func probeAll(ctx context.Context, cluster config.Client) []error {
	ctx, cancel := context.WithTimeout(ctx, probeTime)
	defer cancel()
	faults := make([]error, min(len(cluster.Endpoints), probedEndpoints))
	var work sync.WaitGroup
	for i := range faults {
		work.Go(func() { faults[i] = probe(ctx, cluster, cluster.Endpoints[i]) })
	}
	work.Wait()
	return faults
}

// errNoMember: the endpoint belongs to another service.
var errNoMember = errors.New("it answers, but is not a member; is it another service?")

// probe returns what is wrong with an endpoint. HTTP has the more precise errors, but an
// answer over gRPC overrides them, because a member with TLS serves nothing else.
func probe(ctx context.Context, cluster config.Client, endpoint string) error {
	fault := probeHTTP(ctx, cluster, endpoint)
	cluster.Endpoints, cluster.User, cluster.Password = []string{endpoint}, "", "" // a login needs a majority
	c, err := newClient(config.Config{Client: cluster})
	if err != nil {
		return fault
	}
	defer c.Close()
	switch _, err := members.Status(clientv3.WithRequireLeader(ctx), c.Etcd(), endpoint); {
	case errors.Is(err, rpctypes.ErrNoLeader):
		return errors.New("it is running, but has no majority; start the other members, or check the network between them")
	case err == nil, isAny(err, rpctypes.ErrUserEmpty, rpctypes.ErrPermissionDenied):
		return nil
	}
	return fault
}

// probeHTTP requests the version of an endpoint.
func probeHTTP(ctx context.Context, cluster config.Client, endpoint string) error {
	secured, err := cluster.TLS()
	if err != nil {
		return err
	}
	if !strings.Contains(endpoint, "://") {
		endpoint = map[bool]string{false: "http://", true: "https://"}[secured != nil] + endpoint
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, endpoint+"/version", nil)
	if err != nil {
		return err
	}
	resp, err := (&http.Transport{TLSClientConfig: secured, DisableKeepAlives: true}).RoundTrip(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK && resp.StatusCode != http.StatusMisdirectedRequest { // a member responds with the latter if it does not know the host name
		return errNoMember
	}
	return nil
}

// advice explains the error of a probe and suggests what to do.
func advice(err error) string {
	var unknownCA x509.UnknownAuthorityError
	var wrongName x509.HostnameError
	var invalid x509.CertificateInvalidError
	var notTLS tls.RecordHeaderError
	var noHost *net.DNSError
	var dialing *net.OpError
	late := isAny(err, context.DeadlineExceeded, os.ErrDeadlineExceeded)
	switch {
	case errors.Is(err, syscall.ECONNREFUSED):
		return "connection refused: no member is listening there; start it, or check --endpoints"
	case errors.As(err, &unknownCA):
		return fmt.Sprintf("its certificate is not trusted (%v); pass the CA that signed it with --cacert", unknownCA)
	case errors.As(err, &wrongName):
		return fmt.Sprintf("its certificate is for another name (%v); use the name in the certificate, or create one for this name", wrongName)
	case errors.As(err, &invalid):
		return fmt.Sprintf("its certificate is not valid (%v)", invalid)
	case errors.As(err, &notTLS), strings.Contains(err.Error(), "HTTP response to HTTPS client"):
		return "it does not use TLS; write http://, and leave out --cacert, --cert and --key"
	case strings.Contains(err.Error(), "remote error: tls:"):
		return fmt.Sprintf("it refuses this client's certificate, or none was given (%v); pass a valid one with --cert and --key", err)
	case errors.As(err, &noHost):
		return fmt.Sprintf("no such host (%v)", noHost)
	case late && errors.As(err, &dialing) && dialing.Op == "dial":
		return fmt.Sprintf("no connection within %v; is the machine up, and does a firewall let this through?", probeTime)
	case late:
		return "it accepts connections, but does not answer; is the member stopped or overloaded?"
	case isAny(err, io.EOF, io.ErrUnexpectedEOF, syscall.ECONNRESET), strings.Contains(err.Error(), "server closed idle connection"):
		return "it closes the connection; does it use TLS (https://, --cacert), or want a client certificate (--cert, --key), or is it another service?"
	case strings.Contains(err.Error(), "malformed HTTP"), strings.Contains(err.Error(), "readLoopPeekFailLocked"): // it spoke first
		return errNoMember.Error()
	}
	return err.Error()
}
