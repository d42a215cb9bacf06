package node

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"
)

func TestOnlyKnownSymptomsAreLowered(t *testing.T) {
	failure := func(text string) zap.Field { return zap.Error(errors.New(text)) }
	const readTimeout = "timed out waiting for read index response (local node might have slow network)"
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

func TestIDsBecomeNames(t *testing.T) {
	core, seen := observer.New(zap.WarnLevel)
	l := newEtcdLog()
	const id = types.ID(0x3d3831493ef98bc3)
	l.names.Store(strings.NewReplacer(id.String(), "blue"))
	l.wrap(zap.New(core)).Warn(id.String()+" is slow",
		zap.String("to", id.String()), zap.Stringer("from", id), zap.Error(fmt.Errorf("dial %v", id)), zap.Int("n", 1))
	e := seen.All()[0]
	if got, want := fmt.Sprint(e.Message, " ", e.ContextMap()), "blue is slow map[error:dial blue from:blue n:1 to:blue]"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestRepeatsAreSummedUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		core, seen := observer.New(zap.WarnLevel)
		l := newEtcdLog()
		log := l.wrap(zap.New(core))
		pass := func(d time.Duration) {
			<-time.After(d)
			l.sumUp(time.Now().Add(-repeatWindow))
		}
		for port := range 100 {
			log.Warn("rejected", zap.Error(fmt.Errorf("port %d: bad certificate", port)))
		}
		log.Warn("rejected", zap.Error(errors.New("for another reason")))
		pass(repeatWindow / 2)
		pass(repeatWindow / 2)
		pass(repeatWindow) // without a repeat, so the next one is news
		log.Warn("rejected", zap.Error(errors.New("port 1: bad certificate")))

		var got []string
		for _, e := range seen.All() {
			got = append(got, fmt.Sprint(e.Message, ": ", e.ContextMap()["error"]))
		}
		want := []string{
			"rejected: port 0: bad certificate",
			"rejected: for another reason",
			"rejected (99 more in the last 1m0s): port 0: bad certificate",
			"rejected: port 1: bad certificate",
		}
		if !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	})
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
