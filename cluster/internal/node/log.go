package node

import (
	"errors"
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

const (
	// sameEntries is how many times etcd may log the same message within a second, at any level. Only
	// loops without a pause exceed this: a member that catches up with thousands of entries
	// receives "too many requests" that often, and logs each refusal.
	sameEntries = 10

	// repeatWindow is for how long the repeats of an entry are counted, before one line sums them up.
	repeatWindow = time.Minute

	// maxRepeats is for how many different entries repeats are counted. Further ones are logged each time.
	maxRepeats = 256
)

// etcdLog turns etcd's log into one for people. etcd logs symptoms, for each connection and each retry, and
// [Node.ReportCluster] logs their cause, once. So etcdLog does four things:
//
//   - It lowers known symptoms, and all but a few entries of the level info, to debug; see [levelOf]. It drops
//     nothing, and a warning or error that it does not know keeps its level.
//   - It counts the repeats of what remains, and lowers them to debug as well.
//   - It replaces the IDs of members by their names.
//   - It removes logins, hashes of passwords and stored values, at every level; see [withoutSecrets].
//
// It also notes which peers are connected, since etcd's log is the only place that tells.
type etcdLog struct {
	names      atomic.Pointer[strings.Replacer] // from IDs in hex to names; nil until they are known
	leaderless atomic.Bool

	mu      sync.Mutex
	links   map[string]link // by the peer's ID in hex
	repeats map[string]*repeat
}

// link is the state of the connection to a peer. The zero value is for a peer that has never been connected.
type link struct {
	up     bool
	reason string // the last error
}

// repeat is an entry whose repeats are being counted.
type repeat struct {
	core   zapcore.Core
	entry  zapcore.Entry
	reason string // the error of the first entry
	count  int
}

func newEtcdLog() *etcdLog {
	l := &etcdLog{links: map[string]link{}, repeats: map[string]*repeat{}}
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
		reason := fieldText(fields, "error")
		c.log.trackLink(e.Message, fields, reason)
		e.Level = levelOf(e, fields, c.log.leaderless.Load())
		if e.Level > zapcore.DebugLevel && c.log.countRepeat(c.Core, e, fields) {
			e.Level = zapcore.DebugLevel
		}
	}
	if e.Level > zapcore.DebugLevel {
		e.Message = c.log.withNames(e.Message)
		fields = c.log.fieldsWithNames(fields)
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

func (l *etcdLog) withNames(text string) string {
	if names := l.names.Load(); names != nil {
		return names.Replace(text)
	}
	return text
}

func (l *etcdLog) fieldsWithNames(fields []zapcore.Field) []zapcore.Field {
	fields = slices.Clone(fields)
	for i, f := range fields {
		switch value := f.Interface.(type) {
		case nil:
			fields[i].String = l.withNames(f.String)
		case types.ID:
			fields[i] = zap.String(f.Key, l.withNames(value.String()))
		case error:
			fields[i] = zap.NamedError(f.Key, errors.New(l.withNames(fieldText(fields, f.Key))))
		}
	}
	return fields
}

func (l *etcdLog) trackLink(message string, fields []zapcore.Field, reason string) {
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

// countRepeat reports whether the entry repeats one that has not been summed up yet: it has the same message, user
// and error, apart from numbers such as ports.
func (l *etcdLog) countRepeat(core zapcore.Core, e zapcore.Entry, fields []zapcore.Field) bool {
	reason := fieldText(fields, "error")
	noDigits := func(r rune) rune {
		if '0' <= r && r <= '9' {
			return -1
		}
		return r
	}
	key := strings.Map(noDigits, e.Message+"\n"+reason) + "\n" + fieldText(fields, "user")

	l.mu.Lock()
	defer l.mu.Unlock()
	if r := l.repeats[key]; r != nil {
		r.count++
		return true
	}
	if e.Level >= zapcore.WarnLevel && len(l.repeats) < maxRepeats && len(key) < 1<<10 {
		l.repeats[key] = &repeat{core: core, entry: e, reason: reason}
	}
	return false
}

// sumUp logs how often the entries that were logged up to the time before have been repeated since. An entry that
// goes on repeating gets one such line in each window.
func (l *etcdLog) sumUp(before time.Time) {
	var due []repeat
	l.mu.Lock()
	for key, r := range l.repeats {
		switch {
		case r.entry.Time.After(before):
		case r.count == 0:
			delete(l.repeats, key)
		default:
			due = append(due, *r)
			r.count = 0
			r.entry.Time = time.Now()
		}
	}
	l.mu.Unlock()

	for _, r := range due {
		e := r.entry
		e.Time = time.Now()
		e.Message = fmt.Sprintf("%s (%d more in the last %v)",
			l.withNames(e.Message), r.count, e.Time.Sub(r.entry.Time).Round(time.Second))
		var fields []zapcore.Field
		if r.reason != "" {
			fields = append(fields, zap.String("error", l.withNames(r.reason)))
		}
		r.core.Check(e, nil).Write(fields...)
	}
}
