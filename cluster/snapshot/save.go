package snapshot

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/cluster/internal/disk"
	"github.com/fencelock/fencelock/internal/wire/outgoing"
)

var (
	// ErrExists means that the file exists already. It was not changed.
	ErrExists = errors.New("already exists")

	// ErrSource means that this member has sent no snapshot, or one that is too old.
	// Another member may succeed.
	ErrSource = errors.New("no snapshot from this member")
)

// idleTimeout is how long a member may pause while it sends a snapshot.
const idleTimeout = 30 * time.Second

// SaveConfig says how to save a snapshot, and where.
type SaveConfig struct {
	Path       string
	Force      bool     // replace Path if it exists
	AtLeast    int64    // the cluster's revision, from [Revision]; older snapshots are refused
	Namespaces []string // as in [Verify]

	Progress func(done, total int64) // called after each chunk; may be nil
}

// Revision returns the cluster's revision, as confirmed by a majority. A member that is
// cut off cannot answer.
func Revision(ctx context.Context, etcd *clientv3.Client) (int64, error) {
	resp, err := etcd.Get(outgoing.Sanitize(ctx), "fencelock", clientv3.WithKeysOnly())
	if err != nil {
		return 0, fmt.Errorf("read the cluster's revision: %w", err)
	}
	return resp.Header.Revision, nil
}

// Save writes a member's data to a file with mode 0600. The file gets its name when it is
// complete, verified and on disk; until then it is called Path + ".part". If Save fails,
// it removes the file.
func Save(ctx context.Context, member *clientv3.Client, cfg SaveConfig) (Info, error) {
	info, err := save(ctx, cfg, func(w io.Writer) error { return receive(ctx, member, w, cfg.Progress) })
	if err != nil {
		return Info{}, fmt.Errorf("save snapshot: %w", err)
	}
	return info, nil
}

// save stores and verifies the snapshot that write produces.
func save(ctx context.Context, cfg SaveConfig, write func(io.Writer) error) (Info, error) {
	if err := cfg.checkPath(); err != nil {
		return Info{}, err
	}

	f, err := os.OpenFile(cfg.Path+disk.Part, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return Info{}, err
	}
	err = write(f)
	err = errors.Join(err, f.Sync(), f.Close())

	var info Info
	if err == nil {
		info, err = cfg.accept(ctx)
	}
	if err != nil {
		return Info{}, errors.Join(err, os.Remove(cfg.Path+disk.Part))
	}

	info.Path = cfg.Path
	return info, disk.Complete(cfg.Path)
}

func (cfg SaveConfig) checkPath() error {
	info, err := os.Stat(cfg.Path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		if _, err := os.Stat(filepath.Dir(cfg.Path)); err != nil {
			return fmt.Errorf("the directory of %s: %w; create it first, or name another file", cfg.Path, err)
		}
		return nil
	case err != nil:
		return err
	case !info.Mode().IsRegular():
		return fmt.Errorf("%s is not a file; name one", cfg.Path)
	case !cfg.Force:
		return fmt.Errorf("%s %w; name another file, or replace it with --force", cfg.Path, ErrExists)
	}
	return nil
}

// accept verifies the received file and checks that it is not too old.
func (cfg SaveConfig) accept(ctx context.Context) (Info, error) {
	info, err := Verify(ctx, cfg.Path+disk.Part, cfg.Namespaces...)
	switch {
	case errors.Is(err, ErrDamaged):
		return Info{}, fmt.Errorf("%w: %w", ErrSource, err)
	case err != nil:
		return Info{}, err
	case info.Revision < cfg.AtLeast:
		return Info{}, fmt.Errorf("%w: it ends at revision %d, and the cluster is already at %d: the member is cut off or far behind",
			ErrSource, info.Revision, cfg.AtLeast)
	}
	return info, cfg.checkPath() // another process may have created the file
}

// receive copies a member's snapshot to w. It fails if the member sends nothing for too
// long.
func receive(ctx context.Context, member *clientv3.Client, w io.Writer, progress func(done, total int64)) error {
	ctx, cancel := context.WithCancelCause(outgoing.Sanitize(ctx))
	defer cancel(nil)
	watchdog := time.AfterFunc(idleTimeout, func() { cancel(fmt.Errorf("no answer for %v", idleTimeout)) })
	defer watchdog.Stop()

	stream, err := etcdserverpb.NewMaintenanceClient(member.ActiveConnection()).Snapshot(ctx, &etcdserverpb.SnapshotRequest{})
	if err != nil {
		return sourceError(ctx, err)
	}

	var done int64
	for {
		chunk, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return sourceError(ctx, err)
		}

		watchdog.Stop() // a slow writer is not the member's fault
		if _, err := w.Write(chunk.GetBlob()); err != nil {
			return err
		}
		watchdog.Reset(idleTimeout)

		done += int64(len(chunk.GetBlob()))
		if progress != nil && done > 0 { // a member sends empty chunks while it copies its database
			progress(done, done+int64(chunk.GetRemainingBytes()))
		}
	}
}

// sourceError blames the member for an error, unless the caller has canceled ctx.
func sourceError(ctx context.Context, err error) error {
	if cause := context.Cause(ctx); cause != nil {
		err = cause
	}
	if errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	return fmt.Errorf("%w: %w", ErrSource, rpctypes.Error(err))
}
