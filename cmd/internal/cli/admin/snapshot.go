package admin

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/cluster/snapshot"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/internal/core"
	"github.com/fencelock/fencelock/internal/keys"
)

func NewSnapshotCommand(a *app.App) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "snapshot",
		Short: "Back up and restore a cluster",
		Args:  app.NoSuchCommand,
		RunE:  app.CommandMissing,
	}
	cmd.AddCommand(newSnapshotSaveCommand(a), newSnapshotVerifyCommand(a), newSnapshotRestoreCommand(a))
	return cmd
}

// snapshotState describes a snapshot file in the output.
type snapshotState struct {
	Path     string    `json:"path"`
	SHA256   string    `json:"sha256"` // of the database; stored at the end of the file
	Size     int64     `json:"size"`   // bytes
	Modified time.Time `json:"modified"`
	Revision int64     `json:"revision,string"`
	Keys     int       `json:"keys"`
	Locks    int       `json:"locks"` // locks and semaphores with claims
	Fences   int       `json:"fences"`
	Leases   int       `json:"leases"`
	Version  string    `json:"version,omitempty"` // of etcd's storage
}

func snapshotStateOf(info snapshot.Info) snapshotState {
	return snapshotState(info)
}

func (s snapshotState) Table(w io.Writer) {
	output.Row(w, "FILE", s.Path)
	output.Row(w, "SIZE", fmt.Sprintf("%d bytes", s.Size))
	output.Row(w, "MODIFIED", s.Modified.Format(time.RFC3339))
	output.Row(w, "SHA-256", s.SHA256)
	output.Row(w, "REVISION", strconv.FormatInt(s.Revision, 10))
	output.Row(w, "KEYS", strconv.Itoa(s.Keys))
	output.Row(w, "LOCKS", strconv.Itoa(s.Locks))
	output.Row(w, "FENCES", strconv.Itoa(s.Fences))
	output.Row(w, "LEASES", strconv.Itoa(s.Leases))
	if s.Version != "" {
		output.Row(w, "STORAGE", s.Version)
	}
}

func newSnapshotSaveCommand(a *app.App) *cobra.Command {
	force := false
	cmd := &cobra.Command{
		Use:   "save FILE",
		Short: "Save a snapshot of the cluster to a file",
		Long: `Save a snapshot of the cluster to a file, and check it. Members that are behind the
cluster are skipped. If authentication is on, only root may do this.

The file contains all data and the hashes of passwords. Its mode is 0600.`,
		Args: app.Args(1, 1, "FILE"),
		RunE: app.Interruptible(func(cmd *cobra.Command, args []string) error {
			cfg, err := a.LoadConfig(cmd)
			if err != nil {
				return err
			}
			defer a.ReportRefused(cmd.Context())()
			info, err := saveFromAny(cmd.Context(), a, cfg, snapshot.SaveConfig{
				Path: args[0], Force: force, Namespaces: []string{cfg.Client.Namespace},
			})
			if err != nil {
				return fmt.Errorf("%s: %w", app.CommandName(cmd), err)
			}
			return a.Print(cfg.Output, snapshotStateOf(info))
		}),
	}
	cmd.Flags().BoolVar(&force, "force", false, "replace FILE if it exists")
	return cmd
}

// saveFromAny tries one endpoint after the other.
func saveFromAny(ctx context.Context, a *app.App, cfg config.Config, save snapshot.SaveConfig) (snapshot.Info, error) {
	var refused []error
	for _, endpoint := range cfg.Client.Endpoints {
		info, err := saveFrom(ctx, a, cfg, endpoint, save)
		if !errors.Is(err, snapshot.ErrSource) {
			return info, err
		}
		refused = append(refused, fmt.Errorf("%s: %w", endpoint, err))
	}
	return snapshot.Info{}, errors.Join(refused...)
}

// saveFrom saves a snapshot of one member. It fails if the member is cut off from the
// majority and therefore cannot return the cluster's revision.
func saveFrom(ctx context.Context, a *app.App, cfg config.Config, endpoint string, save snapshot.SaveConfig) (snapshot.Info, error) {
	cfg.Client.Endpoints = []string{endpoint}
	c, err := a.Connect(ctx, cfg)
	if err != nil {
		return snapshot.Info{}, err
	}
	asking, cancel := context.WithTimeout(ctx, cfg.Client.RequestTimeout)
	save.AtLeast, err = snapshot.Revision(asking, core.Of(c).Etcd())
	cancel()
	switch {
	case err == nil:
	case ctx.Err() != nil:
		return snapshot.Info{}, errors.Join(ctx.Err(), c.Close())
	case app.IsAny(err, rpctypes.ErrPermissionDenied, rpctypes.ErrUserEmpty):
		return snapshot.Info{}, errors.Join(fmt.Errorf("%w; "+
			"only root may take a snapshot: log in with --user root, or with root's certificate", err), c.Close())
	case errors.Is(err, rpctypes.ErrCorrupt):
		return snapshot.Info{}, errors.Join(fmt.Errorf("%w; the members' data differ (alarm CORRUPT), so a snapshot could be damaged: "+
			`keep your earlier snapshots, and see "fencelock alarm --help"`, err), c.Close())
	default:
		return snapshot.Info{}, errors.Join(fmt.Errorf("%w: %w; "+
			"are a majority of the members running and reachable?", snapshot.ErrSource, err), c.Close())
	}
	show, end := progress(a, endpoint)
	defer end()
	save.Progress = show
	info, err := snapshot.Save(ctx, core.Of(c).Etcd(), save)
	return info, errors.Join(err, c.Close())
}

// progress shows on a terminal how much of a snapshot has been received.
func progress(a *app.App, endpoint string) (show func(done, total int64), end func()) {
	if !output.IsTerminal(a.Stderr) {
		return nil, func() {}
	}
	shown := int64(-1)
	return func(done, total int64) {
		if share := done * 100 / max(total, 1); share != shown {
			shown = share
			fmt.Fprintf(a.Stderr, "\rsaving from %s: %d%%", endpoint, share)
		}
	}, func() { fmt.Fprint(a.Stderr, "\r\x1b[K") }
}

func newSnapshotVerifyCommand(a *app.App) *cobra.Command {
	return &cobra.Command{
		Use:   "verify FILE",
		Short: "Check a snapshot file",
		Long: `Check a snapshot file: its checksum, every page of the database and every key. Prints a
summary. Needs no cluster.`,
		Args: app.Args(1, 1, "FILE"),
		RunE: app.Interruptible(func(cmd *cobra.Command, args []string) error {
			cfg, err := a.LoadConfig(cmd)
			if err != nil {
				return err
			}
			info, err := snapshot.Verify(cmd.Context(), args[0], cfg.Client.Namespace)
			if err != nil {
				return fmt.Errorf("%s: %w", app.CommandName(cmd), err)
			}
			return a.Print(cfg.Output, snapshotStateOf(info))
		}),
	}
}

func newSnapshotRestoreCommand(a *app.App) *cobra.Command {
	var floor int64
	cmd := &cobra.Command{
		Use:   "restore FILE",
		Short: "Start a new cluster from a snapshot",
		Long: `Start a new cluster from a snapshot: prepare an empty data directory for "fencelock server".
All locks are free in the new cluster, and its tokens are higher than all earlier ones,
so that fences refuse every old holder.

First stop all members of the old cluster. Then run this on every host of the new one,
with the same file and the same --token-floor; the command prints what to run on the others.

If FILE is -, the snapshot is read from standard input, as in a container.`,
		Args: app.Args(1, 1, "FILE"),
		RunE: app.Interruptible(func(cmd *cobra.Command, args []string) error {
			if floor < 0 || (floor == 0 && cmd.Flags().Changed("token-floor")) {
				return app.Usagef(cmd, "--token-floor %d: want a token above 0", floor)
			}
			cfg, err := a.LoadConfig(cmd)
			if err != nil {
				return err
			}
			restore := snapshot.RestoreConfig{
				Snapshot: args[0], DataDir: cfg.Server.DataDir, Floor: floor,
				Namespaces: []string{cfg.Client.Namespace},
			}
			if args[0] == "-" {
				restore.Snapshot, restore.Input = standardInput, cancelableReader{cmd.Context(), a.Stdin}
			}
			restored, err := snapshot.Restore(cmd.Context(), restore)
			if err != nil {
				return fmt.Errorf("%s: %w", app.CommandName(cmd), err)
			}
			if restored.ClockBehind {
				fmt.Fprintf(a.Stderr, "fencelock: %s: warning: this host's clock, %s, is behind the tokens of the snapshot, or wrong; "+
					"if it is wrong, set it and restore again. "+
					"Tokens will be ahead of clocks from here on: "+
					"give a later cluster a higher number with --token-floor\n", app.CommandName(cmd), time.Now().UTC().Format(time.RFC3339))
			}
			return a.Print(cfg.Output, restoredState(restored, cfg))
		}),
	}
	cmd.Flags().Int64Var(&floor, "token-floor", 0,
		"issue only tokens above this number (default: the microseconds since 1970)")
	config.AddFlags(cmd.Flags(), "server.data-dir", "server.name", "server.peers")
	return cmd
}

// standardInput is the name of a snapshot that is not read from a file.
const standardInput = "standard input"

// cancelableReader is a reader whose Read returns when ctx ends. It must not be used after that.
type cancelableReader struct {
	ctx  context.Context
	from io.Reader
}

func (r cancelableReader) Read(p []byte) (int, error) {
	return app.RunCancelable(r.ctx, func() (int, error) { return r.from.Read(p) })
}

// restored is the result of "snapshot restore", with the commands to run next.
type restored struct {
	Snapshot   snapshotState `json:"snapshot"`
	DataDir    string        `json:"data_dir"`
	SHA256     string        `json:"sha256"` // of the staged database
	Floor      int64         `json:"floor,string"`
	Fences     int           `json:"fences"`  // closed at the floor
	Dropped    int           `json:"dropped"` // number of deleted keys of locks and leases
	Namespaces []string      `json:"namespaces"`
	Others     string        `json:"others"` // command for all other hosts
	Start      string        `json:"start"`  // command for all hosts
}

func restoredState(r snapshot.Restored, cfg config.Config) restored {
	return restored{
		Snapshot: snapshotStateOf(r.Snapshot), DataDir: cfg.Server.DataDir, SHA256: r.SHA256,
		Floor: r.Floor, Fences: r.Snapshot.Fences, Dropped: r.Dropped, Namespaces: r.Namespaces,
		Others: restoreCommand(r, cfg), Start: startCommand(cfg.Server),
	}
}

// restoreCommand returns the command for the other hosts. It has no --name, because that
// is this member's.
func restoreCommand(r snapshot.Restored, cfg config.Config) string {
	file := filepath.Base(r.Snapshot.Path)
	if r.Snapshot.Path == standardInput {
		file = "-"
	}
	words := []string{"fencelock", "snapshot", "restore", file,
		"--data-dir", cfg.Server.DataDir, "--token-floor", strconv.FormatInt(r.Floor, 10)}
	if cfg.Client.Namespace != keys.DefaultNamespace {
		words = append(words, "--namespace", cfg.Client.Namespace)
	}
	return shell(words)
}

func startCommand(s config.Server) string {
	words := []string{"fencelock", "server", "--data-dir", s.DataDir}
	if s.Name != "" {
		words = append(words, "--name", s.Name)
	}
	if len(s.Peers) > 0 {
		words = append(words, "--peers", strings.Join(s.Peers, ","))
	}
	return shell(words)
}

// shell quotes words for a POSIX shell and joins them.
func shell(words []string) string {
	plain := func(r rune) bool {
		return !strings.ContainsRune("abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_./:,@%+=", r)
	}
	quoted := make([]string, len(words))
	for i, word := range words {
		quoted[i] = word
		if word == "" || strings.ContainsFunc(word, plain) {
			quoted[i] = "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
		}
	}
	return strings.Join(quoted, " ")
}

func (r restored) Table(w io.Writer) {
	fmt.Fprintf(w, "Staged in %s: revision %d of %s, %s of locks and leases left out, %s closed.\n",
		r.DataDir, r.Snapshot.Revision, r.Snapshot.Path, output.Count(r.Dropped, "key"), output.Count(r.Fences, "fence"))
	fmt.Fprintf(w, "Every token will be above %d.\n\n", r.Floor)
	fmt.Fprintf(w, "On every other host of the new cluster, with a copy of the file:\n\n  %s\n\n", r.Others)
	fmt.Fprintf(w, "If the member runs as another user, give it the directory with chown -R. Then start it on every\n"+
		"host as usual: with systemctl, Compose or Kubernetes, or with its usual flags added to\n\n  %s\n", r.Start)
}
