package locks

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/config"
)

// lockList is the result of "locks".
type lockList []diagnose.Lock

// NewLocksCommand returns "fencelock locks".
func NewLocksCommand(a *app.App) *cobra.Command {
	return &cobra.Command{
		Use:   "locks [PREFIX]",
		Short: "List the locks that are held",
		Long: `List the locks that are held, or only those whose names begin with PREFIX. CLAIMED is
when the holder asked for the lock; TTL LEFT is how long its session lives if it is
not renewed. "-o json" lists the waiters, too; "fencelock inspect NAME" explains one
lock.`,
		Args: app.Args(0, 1, "at most PREFIX"),
		RunE: app.Interruptible(func(cmd *cobra.Command, args []string) error {
			prefix := strings.Join(args, "")
			return a.WithClient(cmd, func(c *client.Client, cfg config.Config) error {
				list, err := readLocks(cmd.Context(), c, prefix)
				if err != nil {
					return err
				}
				return a.Print(cfg.Output, list)
			})
		}),
	}
}

func readLocks(ctx context.Context, c *client.Client, prefix string) (lockList, error) {
	var found []client.LockInfo
	var holders []client.Claim
	for info, err := range c.List(ctx, prefix) {
		if errors.Is(err, rpctypes.ErrPermissionDenied) {
			return nil, fmt.Errorf("%w. To list what this user may see, give its prefix, as in: fencelock locks orders/", err)
		}
		if err != nil {
			return nil, err
		}
		found = append(found, info)
		holders = append(holders, info.Holders...)
	}
	sessions := diagnose.Sessions(ctx, c, holders, nil)
	list := lockList{}
	for _, info := range found {
		list = append(list, diagnose.LockOf(info, sessions))
	}
	return list, nil
}

func (list lockList) Table(w io.Writer) {
	now := time.Now()
	output.Row(w, "NAME", "TOKEN", "HOLDER", "CLAIMED", "TTL LEFT", "WAITERS", "LABELS")
	for _, l := range list {
		for _, h := range l.Holders {
			output.Row(w, output.Visible(l.Name),
				h.Token.String(), h.Who(), age(h, now), timeLeft(h), strconv.Itoa(len(l.Waiters)), notes(h))
		}
	}
}
