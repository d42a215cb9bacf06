package serve

import (
	"io"
	"slices"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// newLogger returns a logger. Level and format have been checked by package config.
func newLogger(to io.Writer, level, format string) *zap.Logger {
	minLevel, err := zapcore.ParseLevel(level)
	if err != nil {
		minLevel = zapcore.WarnLevel
	}
	fields := zap.NewProductionEncoderConfig()
	fields.EncodeTime = zapcore.ISO8601TimeEncoder
	encoder := zapcore.NewConsoleEncoder(fields)
	if format == "json" {
		encoder = zapcore.NewJSONEncoder(fields)
	}
	core := zapcore.NewCore(encoder, zapcore.AddSync(to), minLevel)
	if minLevel >= zapcore.WarnLevel {
		return zap.New(noiseFilter{core})
	}
	return zap.New(core)
}

// noiseFilter drops messages of etcd that require no action. With the levels info and
// debug, they are logged.
type noiseFilter struct{ zapcore.Core }

func (c noiseFilter) With(fields []zapcore.Field) zapcore.Core {
	return noiseFilter{c.Core.With(fields)}
}

func (c noiseFilter) Check(e zapcore.Entry, checked *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if e.LoggerName == "etcd" && e.Level <= zapcore.ErrorLevel && slices.Contains(noise(), e.Message) {
		return checked
	}
	return c.Core.Check(e, checked)
}

// noise returns messages of etcd 3.7, in embed and auth. They are advice about settings
// that fencelock uses on purpose, and errors of listeners when a member stops. If a
// member stops by itself, Member.Err reports it.
func noise() []string {
	return []string{
		"Running http and grpc server on single port. This is not recommended for production.",
		"it isn't recommended to use default name, please set a value for --name. " +
			"Note that etcd might run into issue when multiple members have the same default name",
		"simple token is not cryptographically signed",
		"setting up serving from embedded etcd failed.",
		"stopping insecure grpc server due to error",
		"stopped insecure grpc server due to error",
		"stopping secure grpc server due to error",
		"stopped secure grpc server due to error",
	}
}
