package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/config"
)

func newServerCommand(a *app) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "server",
		Short: "Run one member of a cluster",
		Long: `Run one member of a cluster, until SIGINT or SIGTERM. Without flags it is a single node
on 127.0.0.1:2379, with its data in ./fencelock-data.

Run the same command on three hosts to start a cluster. Each host finds its own address
in the list, or is told with --name:

  fencelock server --peers a.example:2380,b.example:2380,c.example:2380

The first start waits for all members, for a minute (--start-timeout). Later the same
command restarts a member. A member whose data is lost has to be replaced ("fencelock
member replace"). If resources remember tokens of an older cluster, start the new one
with --token-floor on every host.
` + joinHelp + `
The log goes to standard error, and so do the lines "ready name=NAME client=URL
console=URL" and "stopped name=NAME".`,
		Args: arguments(0, 0, "no arguments"),
		RunE: interruptible(func(cmd *cobra.Command, _ []string) error {
			direct := a.queueStderr()
			cfg, err := a.loadConfig(cmd)
			if err != nil {
				return err
			}
			if err := refuseClientFlags(cmd, len(cfg.Server.Join) > 0); err != nil {
				return err
			}
			start, err := newStarter(cfg)
			if err != nil {
				return err
			}
			a.lookAt(cfg)
			log := a.logs.Logger(newLogger(direct, cfg.Server.LogLevel, cfg.Server.LogFormat))
			return runMember(cmd.Context(), cfg, start, log, a.Stderr)
		}),
	}
	config.AddFlags(cmd.Flags(), config.ServerKeys()...)
	cmd.SetHelpFunc(func(cmd *cobra.Command, args []string) {
		cmd.InheritedFlags().VisitAll(func(f *pflag.Flag) { f.Hidden = forClients(f) && !forJoining(f) })
		cmd.Root().HelpFunc()(cmd, args)
	})
	return cmd
}

// forClients reports whether a global flag has no meaning for a member.
func forClients(inherited *pflag.Flag) bool { return inherited.Name != "config" }

// refuseClientFlags returns an error if a flag for clients is used: a member that ignored
// --cert would serve without TLS. Members that join a cluster need some of these flags.
func refuseClientFlags(cmd *cobra.Command, joins bool) error {
	var err error
	cmd.InheritedFlags().VisitAll(func(f *pflag.Flag) {
		if !f.Changed || !forClients(f) || joins && forJoining(f) || err != nil {
			return
		}
		advice := "leave it out"
		if own := "client-" + f.Name; cmd.LocalFlags().Lookup(own) != nil {
			advice = "a member has --" + own + ", and --peer-" + f.Name + " for the other members"
		}
		err = usagef(cmd, "--%s is for commands that connect to members; %s", f.Name, advice)
	})
	return err
}

// runMember runs a member until ctx ends or the member stops by itself.
func runMember(ctx context.Context, all config.Config, start starter, log *zap.Logger, out io.Writer) error {
	cfg, err := all.Server.Member(ctx)
	switch {
	case err != nil && ctx.Err() != nil:
		return nil // stopped by a signal while looking up its peers
	case err != nil:
		return &usageError{err: fmt.Errorf("server: %w", err)}
	}
	cfg.Namespace = all.Client.Namespace // for the metrics
	cfg.Logger = log
	m, err := start(ctx, cfg)
	switch {
	case err != nil && ctx.Err() != nil:
		return nil // stopped by a signal before it was ready
	case err != nil:
		return fmt.Errorf("server: %w", err)
	}
	api, err := besideMember(ctx, m, cfg, all)
	if err != nil {
		return fmt.Errorf("server: %w", errors.Join(err, m.Close()))
	}
	ready := fmt.Sprintf("ready name=%s client=%s", m.Name(), strings.Join(m.ClientAddrs(), ","))
	if api != nil {
		ready += " console=" + api.url
	}
	fmt.Fprintln(out, ready)
	var stopped error
	select {
	case <-ctx.Done():
	case stopped = <-m.Err():
	}
	if api != nil {
		_ = api.Close() // holds that could not be released expire
	}
	if err := errors.Join(stopped, m.Close()); err != nil {
		return fmt.Errorf("server: %w", err)
	}
	fmt.Fprintf(out, "stopped name=%s\n", m.Name())
	return nil
}

// joinHelp is the part of the server command's help about --join.
const joinHelp = `
To add a member to a running cluster, give it the client address of any member. It
becomes a learner, copies the data, and then votes. Later the same command restarts it.
If the cluster uses TLS or authentication, pass --cacert, --cert, --key and --user; the
user needs the role root.

  fencelock server --join http://a.example:2379
`

// starter starts a member: [cluster.Start] or [cluster.Join].
type starter func(context.Context, cluster.Config) (*cluster.Member, error)

func newStarter(cfg config.Config) (starter, error) {
	if len(cfg.Server.Join) == 0 {
		return cluster.Start, nil
	}
	asClient := cfg.Client
	asClient.Endpoints = cfg.Server.Join
	settings, err := asClient.Config()
	if err != nil {
		return nil, &usageError{err: err}
	}
	secure, err := asClient.TLS()
	if err != nil {
		return nil, &usageError{err: err}
	}
	via := cluster.Via{Endpoints: settings.Endpoints, TLS: secure, Username: settings.Username, Password: settings.Password}
	return func(ctx context.Context, member cluster.Config) (*cluster.Member, error) {
		return cluster.Join(ctx, member, via)
	}, nil
}

// lookAt sets the endpoints to probe if there is no answer: those of the cluster that the
// member joins.
func (a *app) lookAt(cfg config.Config) {
	a.cluster = nil
	if len(cfg.Server.Join) > 0 {
		cfg.Client.Endpoints = cfg.Server.Join
		a.cluster = &cfg.Client
	}
}

// forJoining reports whether a flag for clients is also used to connect to the cluster
// that a member joins.
func forJoining(inherited *pflag.Flag) bool {
	return slices.Contains([]string{"user", "cacert", "cert", "key"}, inherited.Name)
}

// newLogger returns a logger. Level and format have been checked by package config.
func newLogger(to io.Writer, level, format string) *zap.Logger {
	least, err := zapcore.ParseLevel(level)
	if err != nil {
		least = zapcore.WarnLevel
	}
	fields := zap.NewProductionEncoderConfig()
	fields.EncodeTime = zapcore.ISO8601TimeEncoder
	encoder := zapcore.NewConsoleEncoder(fields)
	if format == "json" {
		encoder = zapcore.NewJSONEncoder(fields)
	}
	core := zapcore.NewCore(encoder, zapcore.AddSync(to), least)
	if least >= zapcore.WarnLevel {
		return zap.New(withoutNoise{core})
	}
	return zap.New(core)
}

// withoutNoise drops messages of etcd that require no action. With the levels info and
// debug, they are logged.
type withoutNoise struct{ zapcore.Core }

func (c withoutNoise) With(fields []zapcore.Field) zapcore.Core {
	return withoutNoise{c.Core.With(fields)}
}

func (c withoutNoise) Check(e zapcore.Entry, checked *zapcore.CheckedEntry) *zapcore.CheckedEntry {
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
		"it isn't recommended to use default name, please set a value for --name. Note that etcd might run into issue when multiple members have the same default name",
		"simple token is not cryptographically signed",
		"setting up serving from embedded etcd failed.",
		"stopping insecure grpc server due to error",
		"stopped insecure grpc server due to error",
		"stopping secure grpc server due to error",
		"stopped secure grpc server due to error",
	}
}
