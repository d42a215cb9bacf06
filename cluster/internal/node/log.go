package node

import (
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// sameEntries is how many times etcd may log the same message within a second. Only
// loops without a pause exceed this: a member that catches up with thousands of entries
// receives "too many requests" that often, and logs each refusal.
const sameEntries = 10

// bounded returns log without false alarms, and without messages that are repeated more than
// sameEntries times a second. Fatal and Panic still take effect.
func bounded(log *zap.Logger) *zap.Logger {
	return log.WithOptions(zap.WrapCore(func(core zapcore.Core) zapcore.Core {
		return zapcore.NewSamplerWithOptions(noFalseAlarms{core}, time.Second, sameEntries, 0)
	}))
}

// noFalseAlarms drops what etcd reports although nothing is wrong:
//
//   - TLS is ignored. This sounds like a security hole, but if TLS is configured, the warning
//     is only about the socket in the data directory, see cluster/embed.go.
//   - The storage version cannot be determined or updated, because a new member has not
//     stored its first term yet. It tries again a few seconds later.
type noFalseAlarms struct{ zapcore.Core }

func (c noFalseAlarms) With(fields []zapcore.Field) zapcore.Core {
	return noFalseAlarms{c.Core.With(fields)}
}

func (c noFalseAlarms) Check(e zapcore.Entry, checked *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if c.Enabled(e.Level) {
		return checked.AddCore(e, c)
	}
	return checked
}

func (c noFalseAlarms) Write(e zapcore.Entry, fields []zapcore.Field) error {
	noTerm := func(f zapcore.Field) bool {
		err, ok := f.Interface.(error)
		return ok && strings.Contains(err.Error(), "missing term information")
	}
	if strings.HasPrefix(e.Message, "scheme is http or unix while ") || slices.ContainsFunc(fields, noTerm) {
		return nil
	}
	if checked := c.Core.Check(e, nil); checked != nil {
		checked.Write(fields...)
	}
	return nil
}
