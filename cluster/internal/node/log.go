package node

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// sameEntries is how many times etcd may log the same message within a second, at any level. Only
// loops without a pause exceed this: a member that catches up with thousands of entries
// receives "too many requests" that often, and logs each refusal.
const sameEntries = 10

// etcdLog turns etcd's log into one for people. etcd logs symptoms, for each connection and each retry, and
// [Node.ReportCluster] logs their cause, once. So etcdLog does two things:
//
//   - It lowers known symptoms, and all but a few entries of the level info, to debug; see [levelOf]. A warning or
//     error that it does not know keeps its level.
//   - It removes logins, hashes of passwords and stored values, at every level; see [withoutSecrets].
//
// It also notes which peers are connected, since etcd's log is the only place that tells.
type etcdLog struct {
	leaderless atomic.Bool

	mu    sync.Mutex
	links map[string]link // by the peer's ID in hex
}

// link is the state of the connection to a peer. The zero value is for a peer that has never been connected.
type link struct {
	up     bool
	reason string // the last error
}

func newEtcdLog() *etcdLog {
	l := &etcdLog{links: map[string]link{}}
	l.leaderless.Store(true)
	return l
}

// wrap returns the logger for etcd, which writes to log. Fatal and Panic still take effect.
func (l *etcdLog) wrap(log *zap.Logger) *zap.Logger {
	return log.WithOptions(zap.WrapCore(func(core zapcore.Core) zapcore.Core {
		return etcdCore{zapcore.NewSamplerWithOptions(core, time.Second, sameEntries, 0), l}
	}))
}

type etcdCore struct {
	zapcore.Core
	log *etcdLog
}

func (c etcdCore) With(fields []zapcore.Field) zapcore.Core {
	return etcdCore{c.Core.With(withoutSecrets(fields)), c.log}
}

// Enabled lets entries of the level info in if warnings are logged, because one of them says that a peer is back.
func (c etcdCore) Enabled(level zapcore.Level) bool {
	if level == zapcore.InfoLevel {
		level = zapcore.WarnLevel
	}
	return c.Core.Enabled(level)
}

func (c etcdCore) Check(e zapcore.Entry, checked *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if c.Enabled(e.Level) {
		return checked.AddCore(e, c)
	}
	return checked
}

func (c etcdCore) Write(e zapcore.Entry, fields []zapcore.Field) error {
	fields = withoutSecrets(fields)
	if zapcore.InfoLevel <= e.Level && e.Level <= zapcore.ErrorLevel {
		c.log.trackLink(e.Message, fields)
		e.Level = levelOf(e, fields, c.log.leaderless.Load())
	}
	c.Core.Check(e, nil).Write(fields...)
	return nil
}

// withoutSecrets returns the fields without those in which etcd logs a token or a whole request. In the
// summary of a request that was slow or has failed, etcd leaves out values and hashes, but not a login's token.
func withoutSecrets(fields []zapcore.Field) []zapcore.Field {
	return slices.DeleteFunc(slices.Clone(fields), func(f zapcore.Field) bool {
		switch f.Key {
		case "token", "token-fingerprint", "raftReq", "raft-request":
			return true
		case "request":
			return f.Type != zapcore.StringType || strings.Contains(f.String, "simple_token")
		}
		return false
	})
}

// fieldText returns the value of a field as text, or "" if there is no such field.
func fieldText(fields []zapcore.Field, key string) string {
	i := slices.IndexFunc(fields, func(f zapcore.Field) bool { return f.Key == key })
	if i < 0 {
		return ""
	}
	values := zapcore.NewMapObjectEncoder()
	fields[i].AddTo(values)
	return fmt.Sprint(values.Fields[key])
}

func (l *etcdLog) trackLink(message string, fields []zapcore.Field) {
	reason := fieldText(fields, "error")
	l.mu.Lock()
	defer l.mu.Unlock()
	switch message {
	case peerActive:
		l.links[fieldText(fields, "peer-id")] = link{up: true}
	case peerInactive:
		l.links[fieldText(fields, "peer-id")] = link{reason: reason}
	case peerUnhealthy: // its reason is that of a new connection, which says more than how the old one ended
		if id := fieldText(fields, "remote-peer-id"); reason != "" && !l.links[id].up {
			l.links[id] = link{reason: reason}
		}
	}
}

func (l *etcdLog) link(id types.ID) link {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.links[id.String()]
}
