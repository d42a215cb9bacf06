package console

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/cmd/internal/auth"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/internal/admin"
	"github.com/fencelock/fencelock/internal/wire/outgoing"
)

const (
	surveyInterval = 2 * time.Second
	surveyTimeout  = 2 * time.Second

	certificateWarning = 30 * 24 * time.Hour // how early to warn of a certificate's expiry; the same as in the alerting rule
)

// errTokenIgnored means that a member answers requests without a login, but not those with the viewer's token.
var errTokenIgnored = fmt.Errorf("the members do not answer the viewer: %w", rpctypes.ErrInvalidAuthToken)

// member is the state of a member.
type member struct {
	admin.State
	Up      bool      // the member answered, if only with a refusal, or accepted a connection if it could not be queried
	Expires time.Time // when the member's client-facing certificate expires; zero if it has none
}

// surveyAsViewer is like survey, but fails if the members do not accept the viewer's login, because their state is then unknown.
func (c *Console) surveyAsViewer(ctx context.Context, known []member, outage bool) ([]member, error) {
	found, err := survey(ctx, c.admin, known)

	// A member without a leader refuses no token, because the others may know better. It only says that it is unavailable.
	caller, _ := outgoing.CallerOf(ctx)
	if err == nil && caller.Token != "" && !anyUp(found) && slices.ContainsFunc(c.probe(ctx), admin.State.Answered) {
		found, err = survey(ctx, c.admin, known) // the member may have just come back
		if err == nil && !anyUp(found) && (len(found) > 0 || outage) {
			return nil, errTokenIgnored
		}
	}
	return found, err
}

func anyUp(members []member) bool {
	return slices.ContainsFunc(members, func(m member) bool { return m.Up })
}

// probe asks the console's endpoints, without a login, whether they are running and have a leader.
func (c *Console) probe(ctx context.Context) []admin.State {
	ctx, cancel := context.WithTimeout(outgoing.WithCaller(ctx, outgoing.Caller{}), surveyTimeout)
	defer cancel()
	return c.admin.Probe(clientv3.WithRequireLeader(ctx))
}

// listMembers returns the members according to any endpoint or, if none answers, those that were known before.
// The only error is a refusal of the login.
func listMembers(ctx context.Context, cluster *admin.Client, known []member) (admin.List, error) {
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()

	list, err := cluster.LocalMembers(ctx)
	if err == nil || auth.NeedsLogin(err) {
		return list, err
	}
	for _, m := range known {
		list.Cluster = m.Cluster
		list.Members = append(list.Members, m.Member)
	}
	return list, nil
}

// survey returns the state of all members, or nil if it cannot find out who they are. It needs no quorum.
func survey(ctx context.Context, cluster *admin.Client, known []member) ([]member, error) {
	list, err := listMembers(ctx, cluster, known)
	if len(list.Members) == 0 {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()

	// A login by certificate is valid only at the member in this process, so the other members can be dialed but not queried.
	localOnly := auth.ByCertificate(ctx)
	found := make([]member, len(list.Members))
	ask := list
	ask.Members = slices.Clone(list.Members)
	var dials sync.WaitGroup
	for i, m := range list.Members {
		if usesTLS(m) || (localOnly && len(m.Clients) > 0) { // a member without an address has never been started
			dials.Go(func() {
				found[i].Expires, found[i].Err = dial(ctx, m.Clients[0])
				found[i].Up = found[i].Err == nil
			})
		}
		if localOnly {
			ask.Members[i].Clients = nil
		}
	}

	states := cluster.Survey(ctx, ask)
	dials.Wait()

	for i, state := range states {
		if localOnly && !state.Reachable {
			state.Leader = slices.ContainsFunc(states, func(other admin.State) bool { return other.LeaderID == state.ID })
			state.Err = found[i].Err
		}
		found[i].State = state
		found[i].Cluster = list.Cluster // known even if this member did not answer
		found[i].Clients = list.Members[i].Clients
		found[i].Up = state.Reachable || auth.Refused(state.Err) || (localOnly && found[i].Up)
	}

	slices.SortStableFunc(found, func(a, b member) int { return diagnose.CompareNames(a.Name, b.Name) })
	return found, nil
}

// clusterName identifies a cluster by its ID, which tells two clusters apart, and by its members, which people recognize.
// It returns "" if no member has ever answered.
func clusterName(members []member) string {
	if len(members) == 0 {
		return ""
	}

	var names []string
	for _, m := range members {
		names = append(names, m.String())
	}
	return fmt.Sprintf("Cluster %x: %s", members[0].Cluster, strings.Join(names, ", "))
}

func usesTLS(m admin.Member) bool {
	return len(m.Clients) > 0 && strings.HasPrefix(m.Clients[0], "https:")
}

// dial connects to a member and returns when its certificate expires. It does not verify the
// certificate, because it sends no data.
func dial(ctx context.Context, address string) (expires time.Time, _ error) {
	u, err := url.Parse(address)
	if err != nil {
		return expires, err
	}

	dialContext := (&net.Dialer{}).DialContext
	if u.Scheme == "https" {
		readExpiry := func(certs [][]byte, _ [][]*x509.Certificate) error {
			cert, err := x509.ParseCertificate(certs[0])
			if err == nil {
				expires = cert.NotAfter
			}
			return err
		}
		config := &tls.Config{MinVersion: tls.VersionTLS12, InsecureSkipVerify: true, VerifyPeerCertificate: readExpiry}
		dialContext = (&tls.Dialer{Config: config}).DialContext
	}

	conn, err := dialContext(ctx, "tcp", u.Host)
	if err == nil {
		_ = conn.Close()
	}

	if !expires.IsZero() { // a member that requires a client certificate hangs up
		return expires, nil
	}
	return expires, err
}

// alarmed returns the names of the members for which an alarm is active. Each member reports the
// alarms of the whole cluster.
func alarmed(all []member, kind etcdserverpb.AlarmType) []string {
	var names []string
	for _, m := range all {
		for _, alarm := range m.Alarms {
			if alarm.Type != kind {
				continue
			}

			name := alarm.Member
			switch {
			case alarm.MemberID == 0:
				name = "some members"
			case name == "":
				name = "a former member"
			}
			if !slices.Contains(names, name) {
				names = append(names, name)
			}
		}
	}
	return names
}

// storeFull reports whether any member has raised the NOSPACE alarm.
func (s *snapshot) storeFull() bool {
	return len(alarmed(s.members, etcdserverpb.AlarmType_NOSPACE)) > 0
}

// statesOf returns what the members have reported.
func statesOf(members []member) []admin.State {
	var states []admin.State
	for _, m := range members {
		states = append(states, m.State)
	}
	return states
}

// voters returns the number of members that vote, and how many of them are up.
func voters(members []member) (all, up int) {
	for _, m := range members {
		if m.Learner {
			continue
		}
		all++
		if m.Up {
			up++
		}
	}
	return all, up
}

// unasked reports whether the member is there but has not reported its state, which it does only to some logins. Such a member may be hung.
func (m member) unasked() bool { return m.Up && !m.Reachable }

// leaderless reports whether the member says that it has no leader.
func (m member) leaderless() bool { return m.Reachable && m.LeaderID == 0 }

// Troubled reports whether the member does not answer, or has no leader.
func (m member) Troubled() bool { return !m.Up || m.leaderless() }

// Role returns the member's role, or why it is not known.
func (m member) Role() string {
	switch {
	case m.Down():
		return "Down"
	case !m.Up && m.Name == "":
		return "Not joined"
	case !m.Up:
		return "Unreachable"
	case m.leaderless():
		return "No leader"
	case m.Learner:
		return "Learner"
	case m.Leader:
		return "Leader"
	case m.unasked():
		return "Unknown"
	}
	return "Follower"
}

// Store returns how much of the store's quota is used.
func (m member) Store() string {
	if m.Quota == 0 {
		return "unknown"
	}
	return fmt.Sprintf("%d of %d MiB", m.DBSize>>20+1, m.Quota>>20)
}

// Certificate returns how long the member's certificate remains valid.
func (m member) Certificate() string {
	switch {
	case m.Expires.IsZero() && m.Up && !usesTLS(m.Member):
		return "none"
	case m.Expires.IsZero():
		return "unknown"
	case time.Until(m.Expires) < 0:
		return "expired"
	}
	return count(int(time.Until(m.Expires)/(24*time.Hour)), "day", "days")
}

// ExpiresSoon reports whether the member's certificate should be replaced.
func (m member) ExpiresSoon() bool {
	return !m.Expires.IsZero() && time.Until(m.Expires) < certificateWarning
}
