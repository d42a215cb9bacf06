package console

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"net"
	"net/url"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing/keys"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
	"github.com/fencelock/fencelock/fencing/kv/scan"
	"github.com/fencelock/fencelock/fencing/panics"
)

const (
	tickEvery   = time.Second
	sampleEvery = 10 * time.Second
	ticksKept   = 3600                   // an hour, or more if there were seconds without writes
	samplesKept = 360                    // an hour
	queuesKept  = 50                     // in each sample
	countRest   = 500 * time.Microsecond // for each key, so that counting takes less than 1 % of a processor
	memberTime  = 2 * time.Second
)

// recorder remembers for an hour what etcd does not store.
type recorder struct {
	etcd     *clientv3.Client
	space    keys.Space
	inMember bool
	countDue time.Time

	mu      sync.Mutex
	ticks   []tick
	samples []sample
}

// tick is the time at which the store was first seen at a revision.
type tick struct {
	revision int64
	at       time.Time
}

// sample is the state of the cluster at one moment.
type sample struct {
	tick
	by               string        // who has seen it: the member in this process, or "this gateway"
	took             time.Duration // duration of a linearizable read
	claims, sessions int
	queues           map[string]int // the number of claims in the longest queues, by prefix
	members          []member       // sorted by name
}

// member is the state of one member.
type member struct {
	ID          uint64
	Name        string
	Up, Leads   bool
	Size, Quota int64
	Alarms      []string  // of all members
	Ends        time.Time // when its certificate for clients expires; zero: it has none
}

// run takes ticks and samples until ctx ends.
func (r *recorder) run(ctx context.Context, rights func(context.Context) context.Context) {
	var due time.Time
	for next := true; next; next = outcome.Pause(ctx, tickEvery) {
		s := sample{tick: tick{at: time.Now()}}
		answer, cancel := context.WithTimeout(rights(ctx), answerTime)
		resp, err := r.etcd.Get(answer, r.space.Limit("any")) // only the revision in the response matters
		cancel()
		s.took = time.Since(s.at)
		if err == nil {
			s.revision = resp.Header.Revision
			r.mu.Lock()
			if n := len(r.ticks); n == 0 || r.ticks[n-1].revision < s.revision {
				r.ticks = append(r.ticks[max(n+1-ticksKept, 0):], s.tick)
			}
			r.mu.Unlock()
		}
		if s.at.After(due) && r.look(rights(ctx), &s) {
			due = s.at.Add(sampleEvery)
			r.mu.Lock()
			r.samples = append(r.samples[max(len(r.samples)+1-samplesKept, 0):], s)
			r.mu.Unlock()
		}
	}
}

// look fills in a sample. It queries all members at the same time, and reports whether
// the cluster has answered.
func (r *recorder) look(ctx context.Context, s *sample) bool {
	ctx, cancel := context.WithTimeout(ctx, answerTime)
	defer cancel()
	list, err := r.etcd.MemberList(ctx, clientv3.WithSerializable())
	if err != nil {
		return false
	}
	here := &clientv3.StatusResponse{}
	for _, endpoint := range r.etcd.Endpoints() { // some may be down
		one, cancel := context.WithTimeout(ctx, memberTime)
		status, err := r.etcd.Status(one, endpoint)
		cancel()
		if err == nil {
			here = status
			break
		}
	}
	s.by, s.members = "this gateway", make([]member, len(list.Members))
	var work sync.WaitGroup
	panicked := make([]error, len(list.Members))
	for i, m := range list.Members {
		s.members[i] = member{ID: m.ID, Name: cmp.Or(m.Name, "new"), Leads: m.ID == here.Leader}
		if r.inMember && m.ID == here.Header.GetMemberId() {
			s.by = m.Name
		}
		if len(m.ClientURLs) == 0 { // it has never been started
			continue
		}
		mayAsk := !loggedIn(ctx) || m.ID == here.Header.GetMemberId() // a member's rights are valid only at that member
		work.Go(func() {
			panicked[i] = panics.Catch(func() error {
				r.ask(ctx, &s.members[i], m.ClientURLs[0], mayAsk)
				return nil
			})
		})
	}
	work.Wait()
	if err := cmp.Or(panicked...); err != nil {
		panic(err)
	}
	slices.SortFunc(s.members, func(a, b member) int { return cmp.Compare(a.Name, b.Name) })
	if leases, err := r.etcd.Leases(ctx); err == nil {
		s.sessions = len(leases.Leases)
	}
	r.count(ctx, s)
	return true
}

// count counts the claims in all queues. If there are many, it repeats the last result for a
// while.
func (r *recorder) count(ctx context.Context, s *sample) {
	if n := len(r.samples); n > 0 {
		s.claims, s.queues = r.samples[n-1].claims, r.samples[n-1].queues
	}
	if s.at.Before(r.countDue) {
		return
	}
	type queue struct {
		prefix string
		claims int
	}
	var queues []queue
	claims, read := 0, 0
	defer func() { r.countDue = s.at.Add(time.Duration(read) * countRest) }() // also if time has run out
	for _, prefix := range []string{r.space.Locks(""), r.space.Semaphores()} {
		all := scan.Scanner{Prefix: prefix, KeysOnly: true}
		for found, err := range all.Keys(ctx, getter(r.etcd)) { // sorted, so the claims of a queue follow each other
			if err != nil {
				return
			}
			read++
			at, ok := r.queueOf(string(found.Key))
			if !ok {
				continue
			}
			claims++
			switch last := len(queues) - 1; {
			case last >= 0 && queues[last].prefix == at:
				queues[last].claims++
			case last >= 0 && queues[last].claims == 1: // nobody waits there
				queues[last] = queue{at, 1}
			default:
				queues = append(queues, queue{at, 1})
			}
		}
	}
	slices.SortFunc(queues, func(a, b queue) int { return b.claims - a.claims })
	s.claims, s.queues = claims, map[string]int{}
	for _, q := range queues[:min(len(queues), queuesKept)] {
		if q.claims > 1 {
			s.queues[q.prefix] = q.claims
		}
	}
}

// queueOf returns the prefix of the queue in which a key is a claim.
func (r *recorder) queueOf(key string) (prefix string, ok bool) {
	if name, ok := r.space.LockOf(key); ok {
		return r.space.Queue(name), true
	}
	name, limit, ok := r.space.SemaphoreOf(key)
	return r.space.Permits(name), ok && !limit
}

// getter sends the requests of a scan to etcd.
func getter(etcd *clientv3.Client) scan.Getter {
	return func(ctx context.Context, page clientv3.Op) (*clientv3.GetResponse, error) {
		resp, err := etcd.Do(ctx, page)
		return resp.Get(), err
	}
}

func (r *recorder) ask(ctx context.Context, m *member, address string, mayAsk bool) {
	ctx, cancel := context.WithTimeout(ctx, memberTime)
	defer cancel()
	m.Up, m.Ends = reach(ctx, address)
	if !mayAsk || !m.Up {
		return
	}
	resp, err := r.etcd.Status(ctx, address)
	if m.Up = err == nil; m.Up {
		m.Size, m.Quota, m.Alarms = resp.DbSize, resp.DbSizeQuota, resp.Errors
	}
}

// reach connects to a member and returns when its certificate expires. It does not verify
// the certificate, because it sends no data.
func reach(ctx context.Context, address string) (ok bool, end time.Time) {
	u, err := url.Parse(address)
	if err != nil {
		return false, end
	}
	dial := (&net.Dialer{}).DialContext
	if u.Scheme == "https" {
		look := func(shown [][]byte, _ [][]*x509.Certificate) error {
			cert, err := x509.ParseCertificate(shown[0])
			if err == nil {
				end = cert.NotAfter
			}
			return err
		}
		dial = (&tls.Dialer{Config: &tls.Config{MinVersion: tls.VersionTLS12, InsecureSkipVerify: true, VerifyPeerCertificate: look}}).DialContext
	}
	conn, err := dial(ctx, "tcp", u.Host)
	if err == nil {
		_ = conn.Close()
	}
	return err == nil || !end.IsZero(), end // the member may have closed the connection because it requires a client certificate
}

// clock returns a function that converts revisions to the times at which the store
// reached them. For revisions before the first tick, it uses the time in the next claim.
func (r *recorder) clock(turns []*turn) func(int64) time.Time {
	r.mu.Lock()
	defer r.mu.Unlock()
	var known []tick
	for _, t := range turns {
		if token := int64(t.claim.Token); !t.claim.Since.IsZero() && (len(r.ticks) == 0 || token <= r.ticks[0].revision) {
			known = append(known, tick{token, t.claim.Since})
		}
	}
	known = append(known, r.ticks...)
	return func(revision int64) time.Time {
		for _, t := range known {
			if t.revision >= revision {
				return t.at
			}
		}
		return time.Now()
	}
}

// all returns all samples, the latest last.
func (r *recorder) all() []sample {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.samples)
}
