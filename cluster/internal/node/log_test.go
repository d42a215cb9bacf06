package node

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"

	"github.com/fencelock/fencelock/cluster/internal/etcdinternals"
)

func TestOnlyKnownSymptomsAreLowered(t *testing.T) {
	failure := func(text string) zap.Field { return zap.Error(errors.New(text)) }
	const (
		readTimeout   = "timed out waiting for read index response (local node might have slow network)"
		peerInactive  = "peer became inactive (message send to peer failed)"
		peerUnhealthy = "prober detected unhealthy status"
	)

	for _, c := range []struct {
		level, want zapcore.Level
		message     string
		field       zap.Field
		leaderless  bool
	}{
		{zap.InfoLevel, zap.DebugLevel, "starting etcd server", zap.Skip(), false},
		{zap.InfoLevel, zap.InfoLevel, "enabled authentication", zap.Skip(), false},
		{zap.WarnLevel, zap.WarnLevel, "a warning of a later release", failure("EOF"), true},
		{zap.ErrorLevel, zap.ErrorLevel, "an error of a later release", zap.Skip(), true},
		{zap.WarnLevel, zap.DebugLevel, "scheme is http or unix while peer key/cert files are present", zap.Skip(), false},
		{zap.ErrorLevel, zap.DebugLevel, "failed to update storage version", failure("missing term information"), false},
		{zap.ErrorLevel, zap.ErrorLevel, "failed to update storage version", failure("the disk is full"), false},
		{zap.WarnLevel, zap.DebugLevel, peerUnhealthy, failure("connect: connection refused"), false},
		{zap.WarnLevel, zap.WarnLevel, peerUnhealthy, failure("x509: certificate has expired"), false},
		{zap.WarnLevel, zap.DebugLevel, "failed to apply request", failure("auth: user not found"), false},
		{zap.WarnLevel, zap.WarnLevel, "failed to apply request", failure("etcdserver: corrupt cluster"), false},
		{zap.WarnLevel, zap.DebugLevel, "ignoring common name in gRPC-gateway proxy request", zap.Skip(), false},
		{zap.WarnLevel, zap.DebugLevel, readTimeout, zap.Skip(), true},
		{zap.WarnLevel, zap.WarnLevel, readTimeout, zap.Skip(), false},
		{zap.DPanicLevel, zap.DPanicLevel, peerInactive, zap.Skip(), false},
	} {
		core, seen := observer.New(zap.DebugLevel)
		l := newEtcdLog()
		l.leaderless.Store(c.leaderless)

		l.wrap(zap.New(core)).With(zap.String("member", "a")).Log(c.level, c.message, c.field)
		if got := seen.All(); len(got) != 1 || got[0].Level != c.want || got[0].ContextMap()["member"] != "a" {
			t.Errorf("%s %v: got %v, want one entry of the level %v", c.message, c.field.Interface, got, c.want)
		}
	}
}

// These entries are too rare for a test with a real member: a login that is slow, and one that expires.
func TestTokensAreRemoved(t *testing.T) {
	core, seen := observer.New(zap.DebugLevel)
	log := newEtcdLog().wrap(zap.New(core))
	log.Warn("apply request took too long", zap.String("request", "header:<ID:1> authenticate:<name:ann simple_token:abc>"))
	log.Debug("deleted a simple token", zap.String("token", "abc.1"))
	if got := fmt.Sprint(seen.All()); seen.Len() != 2 || strings.Contains(got, "abc") {
		t.Errorf("got %s, want two entries without the token", got)
	}
}

// Each loss of a link prompts a probe of the leader, and a link that is back counts as up.
func TestLinkGoesDownRepeatedly(t *testing.T) {
	l := newEtcdLog()
	for loss := range 3 {
		l.trackLink(etcdinternals.LinkEvent{Kind: etcdinternals.LinkUp, Peer: "1"})
		l.trackLink(etcdinternals.LinkEvent{Kind: etcdinternals.ProbeFailed, Peer: "1", Reason: "an old failure"})
		if got := l.link(1); got != (link{up: true}) {
			t.Errorf("before loss %d: got the link %+v, want it up, without an error", loss, got)
		}

		l.trackLink(etcdinternals.LinkEvent{Kind: etcdinternals.LinkDown, Peer: "1", Reason: "EOF"})
		if got := l.link(1); got.up || len(l.linkDown) != 1 {
			t.Fatalf("loss %d: got the link %+v and %d signals, want it down, and 1", loss, got, len(l.linkDown))
		}
		<-l.linkDown
	}
}

// If etcd replayed a grant before the member has set it up, it would raise the lease's TTL.
func TestNothingIsAppliedUntilTheMemberAllowsIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newEtcdLog()
		applied := false
		go func() {
			l.wrap(zap.NewNop()).Debug("Applying entries")
			applied = true
		}()

		synctest.Wait()
		if applied {
			t.Error("etcd went on, want it to wait even if logging is off")
		}
		close(l.mayApply)
	})
}
