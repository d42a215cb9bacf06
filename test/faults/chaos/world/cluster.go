//go:build linux

package world

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/internal/test/netfault"
	"github.com/fencelock/fencelock/test/faults/chaos/history"
)

// Member is one of the cluster's processes.
type Member struct {
	Process  // Name is "m1"; in the cluster, its name is Peer
	Host     *Host
	Disk     *Disk
	Endpoint string          // host:port for clients
	HTTP     string          // host:port of the HTTP API
	Peer     string          // host:port for the other members
	Link     *netfault.Proxy // the proxy in front of Endpoint
	HTTPLink *netfault.Proxy // the proxy in front of HTTP

	binary  string   // the program
	env     []string // additional environment variables
	first   []string // the arguments of the first start
	current []string // the arguments now
}

// newMember returns the unstarted member on Hosts.Members[i]; each such host has one. tlsDir may be empty.
func (h *Hosts) newMember(i int, disk *Disk, binary, tlsDir string) *Member {
	var peers []string
	for _, host := range h.Members {
		peers = append(peers, host.Address+":2380")
	}

	host := h.Members[i]
	m := &Member{
		Process:  Process{Name: fmt.Sprintf("m%d", i+1)},
		Host:     host,
		Disk:     disk,
		Endpoint: host.Address + ":2379",
		HTTP:     host.Address + ":2382",
		Peer:     peers[i],
		binary:   binary,
	}

	m.first = []string{"server", "--peers", strings.Join(peers, ","), "--name", m.Peer, "--listen-client", m.Endpoint,
		"--data-dir", disk.Dir(), "--log-level", "error", "--listen-metrics", host.Address + ":2381", "--listen-http", m.HTTP}
	m.first = append(m.first, "--insecure") // users are added later, if at all
	if tlsDir != "" {
		m.first = append(m.first, "--tls-dir", tlsDir)
	}
	m.current = m.first
	return m
}

// Links returns the proxies through which clients reach the member.
func (m *Member) Links() []*netfault.Proxy { return []*netfault.Proxy{m.Link, m.HTTPLink} }

// Replace makes all later lives use the command that "member replace" has printed. That command has to guess the
// paths on the host, so the member's own take their place.
func (m *Member) Replace(command string) {
	m.current = strings.Fields(command)[1:]
	for _, flag := range []string{"--data-dir", "--log-level", "--listen-metrics", "--listen-http", "--tls-dir"} {
		if i := slices.Index(m.current, flag); i >= 0 {
			m.current = slices.Delete(m.current, i, i+2)
		}
		if i := slices.Index(m.first, flag); i >= 0 {
			m.current = append(m.current, flag, m.first[i+1])
		}
	}
}

// Reset makes all later lives use the command of the first start again.
func (m *Member) Reset() { m.current = m.first }

// Launch starts the process, with arguments in addition to its usual ones.
func (m *Member) Launch(extra ...string) error {
	cmd := exec.Command(m.binary, slices.Concat(m.current, extra)...)
	cmd.Env = append([]string{"PATH=" + os.Getenv("PATH")}, m.env...)
	return m.startCommand(m.Host, cmd)
}

// Ready waits until the member reports ready. It returns an error if the process exits.
func (m *Member) Ready(ctx context.Context) error {
	return Until(ctx, func() error {
		text, code, err := m.get("/readyz")
		if !m.Running() {
			return Permanent{fmt.Errorf("%s exited with code %d: %s", m.Name, m.Code(), m.Text())}
		}

		if err == nil && code != http.StatusOK {
			err = errors.New(strings.TrimSpace(text))
		}
		if err != nil {
			err = fmt.Errorf("%s is not ready: %w; output: %s", m.Name, err, m.Text())
		}
		return err
	})
}

// requestTimeout bounds one request to one member, which may be paused or cut off.
const requestTimeout = time.Second

// get requests a path from the member's metrics address over a single-use connection.
func (m *Member) get(path string) (text string, code int, err error) {
	ask := http.Client{Timeout: requestTimeout, Transport: &http.Transport{DisableKeepAlives: true}}
	response, err := ask.Get("http://" + m.Host.Address + ":2381" + path)
	if err != nil {
		return "", 0, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	return string(body), response.StatusCode, err
}

func (m *Member) Start(ctx context.Context) error {
	if err := m.Launch(); err != nil {
		return err
	}
	return m.Ready(ctx)
}

// Leader waits for a member that considers itself the leader, and that a majority agrees on.
func (w *World) Leader(ctx context.Context) (*Member, error) {
	leader, _, err := w.awaitLeader(ctx, size/2+1)
	return leader, err
}

// Follower waits for a leader and returns one of the other members that agree on it.
func (w *World) Follower(ctx context.Context, r *rand.Rand) (*Member, error) {
	leader, agreed, err := w.awaitLeader(ctx, size/2+1)
	if err != nil {
		return nil, err
	}
	others := slices.DeleteFunc(agreed, func(m *Member) bool { return m == leader })
	return others[r.IntN(len(others))], nil
}

// Settle waits until every member is ready and all agree on the leader. It heals nothing,
// because another fault may be active.
func (w *World) Settle(ctx context.Context) error {
	for _, m := range w.Members {
		if err := m.Ready(ctx); err != nil {
			return err
		}
	}
	_, _, err := w.awaitLeader(ctx, size)
	return err
}

// awaitLeader waits until the given number of members, including the leader, agree on who leads.
func (w *World) awaitLeader(ctx context.Context, majority int) (leader *Member, agreed []*Member, err error) {
	err = Until(ctx, func() error {
		states := w.states(ctx)
		for i, s := range states {
			if s == nil || s.Leader != s.Header.MemberId {
				continue
			}

			leader, agreed = w.Members[i], nil
			for j, other := range states {
				if other != nil && other.Leader == s.Leader && other.RaftTerm == s.RaftTerm {
					agreed = append(agreed, w.Members[j])
				}
			}
			if len(agreed) >= majority {
				return nil
			}
		}
		return fmt.Errorf("%d members do not agree on a leader", majority)
	})
	return leader, agreed, err
}

// states queries the status of all members concurrently. A nil element means no answer.
func (w *World) states(ctx context.Context) []*clientv3.StatusResponse {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	states := make([]*clientv3.StatusResponse, len(w.Members))
	var asking sync.WaitGroup
	for i, m := range w.Members {
		asking.Go(func() {
			if s, err := w.Etcd.Status(ctx, m.Endpoint); err == nil {
				states[i] = s
			}
		})
	}
	asking.Wait()
	return states
}

// CLI runs a command of the program from outside and waits for it.
func (w *World) CLI(ctx context.Context, args ...string) (stdout string, err error) {
	cmd := exec.CommandContext(ctx, w.options.Binary, args...)
	cmd.Env = append(w.loginVariables(Root), "PATH="+os.Getenv("PATH"))
	cmd.Dir = w.Scratch()
	return output(cmd)
}

// lockPrefix is where claims are stored: in the default namespace, see docs/reference/keys.md.
const lockPrefix = "fencelock/lock/"

// Facts reads the state of the cluster. The members must have settled.
func (w *World) Facts(ctx context.Context) (facts history.Facts, err error) {
	if err := Until(ctx, func() error { return w.hashes(ctx, &facts) }); err != nil {
		return facts, fmt.Errorf("hashes: %w", err)
	}
	for i, m := range w.Members {
		if facts.Members[i].Usage, err = m.usage(); err != nil {
			return facts, fmt.Errorf("%s: %w", m.Name, err)
		}
	}

	claims, err := w.Etcd.Get(ctx, lockPrefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())
	if err != nil {
		return facts, fmt.Errorf("claims: %w", err)
	}
	for _, kv := range claims.Kvs {
		facts.Claims = append(facts.Claims, string(kv.Key))
	}

	leases, err := w.Etcd.Leases(ctx)
	if err != nil {
		return facts, fmt.Errorf("leases: %w", err)
	}
	facts.Leases = len(leases.Leases)
	return facts, nil
}

// hashes requests the hash of every member at one revision. It fails until all have
// reached it, and were compacted at the same revision.
func (w *World) hashes(ctx context.Context, facts *history.Facts) error {
	ctx, cancel := context.WithTimeout(ctx, 10*requestTimeout)
	defer cancel()
	now, err := w.Etcd.Get(ctx, lockPrefix)
	if err != nil {
		return err
	}

	facts.Members = nil
	compacted := int64(-1)
	for _, m := range w.Members {
		h, err := w.Etcd.HashKV(ctx, m.Endpoint, now.Header.Revision)
		if err != nil {
			return fmt.Errorf("%s: %w", m.Name, err)
		}
		if compacted >= 0 && h.CompactRevision != compacted {
			return fmt.Errorf("%s is compacted to %d, another to %d", m.Name, h.CompactRevision, compacted)
		}
		compacted = h.CompactRevision
		facts.Members = append(facts.Members, history.MemberFacts{Name: m.Name, Hash: h.Hash, Revision: now.Header.Revision})
	}
	return nil
}

// Sample measures what members and clients use. All of them must be running.
func (w *World) Sample() (history.Sample, error) {
	s := history.Sample{At: history.Now(), Uptime: math.MaxInt64}
	for _, m := range w.Members {
		u, err := m.usage()
		if err != nil {
			return s, fmt.Errorf("%s: %w", m.Name, err)
		}
		s.Member = s.Member.Max(u)
		s.Uptime = min(s.Uptime, m.uptime())
	}

	for _, c := range w.Clients {
		u, err := c.usage()
		if err != nil {
			return s, fmt.Errorf("%s: %w", c.Name, err)
		}
		s.Client = s.Client.Max(u)
		s.Uptime = min(s.Uptime, c.uptime())
	}
	return s, nil
}

// usage adds the member's heap and goroutines to what the kernel reports.
func (m *Member) usage() (history.Usage, error) {
	u, err := m.Process.usage()
	if err != nil {
		return u, err
	}
	metrics, _, err := m.get("/metrics")
	if err != nil {
		return u, err
	}

	var goal float64
	err = errors.Join(scan(metrics, "go_memstats_next_gc_bytes", &goal), scan(metrics, "go_goroutines", &u.Goroutines))
	u.Heap = int(goal / 2) // by default, Go collects again when the heap has doubled
	return u, err
}
