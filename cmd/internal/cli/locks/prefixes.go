package locks

import (
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/internal/engine/conn"
)

// withOwnPrefixes calls read for a prefix. If the prefix is empty and the user may not read all locks, it calls read again with
// the user's own prefixes. This is a convenience, not access control: the members check each request as usual.
func withOwnPrefixes(cmd *cobra.Command, c *app.Client, cfg config.Config, prefix string, read func(prefixes []string) error) error {
	refusal := read([]string{prefix})
	if !isDenied(refusal) || strings.Contains(prefix, "/") {
		return refusal
	}
	if prefix != "" {
		return fmt.Errorf("%w; did you mean %q?", refusal, prefix+"/")
	}

	user, err := c.User(cfg)
	var prefixes []string
	if err == nil {
		prefixes, err = diagnose.GrantedPrefixes(cmd.Context(), c.Core, user)
	}

	denied := fmt.Sprintf("permission denied: the user %q may not read all locks", user)
	advice := fmt.Sprintf("pass a prefix, as in: %s orders/", cmd.CommandPath())
	switch {
	case isDenied(err):
		return fmt.Errorf("%s, and its prefixes cannot be read; ask an administrator whether the user exists, or %s", denied, advice)
	case err != nil:
		return fmt.Errorf("%s, and its prefixes cannot be read (%w); %s", denied, err, advice)
	case len(prefixes) == 0:
		return fmt.Errorf("%s, and has no prefixes; ask an administrator for one", denied)
	case prefixes[0] == "": // a role from another tool may allow all locks, but not their records
		return fmt.Errorf("%w; %s", refusal, advice)
	}
	return read(prefixes)
}

// withClientFor is [app.App.WithClient] for a command that works on one name. A permission error names the required prefix.
func withClientFor(a *app.App, cmd *cobra.Command, name string, f func(*app.Client, config.Config) error) error {
	return explainDenial(a.WithClient(cmd, f), name)
}

func isDenied(err error) bool { return errors.Is(err, rpctypes.ErrPermissionDenied) }

// explainDenial extends a permission error with the prefixes that the names require. It returns other errors unchanged.
func explainDenial(err error, names ...string) error {
	if len(names) > 0 && names[0] == "" { // the name is unknown, or withOwnPrefixes has better advice
		return err
	}
	return conn.ExplainDenial(err, names...)
}

// listPrefixes joins prefixes for use in a sentence.
func listPrefixes(prefixes []string) string {
	last := len(prefixes) - 1
	if last == 0 {
		return output.Visible(prefixes[0])
	}
	return output.Visible(strings.Join(prefixes[:last], ", ") + " and " + prefixes[last])
}
