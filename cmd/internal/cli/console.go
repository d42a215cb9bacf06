package cli

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os/exec"
	"runtime"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/console"
	"github.com/fencelock/fencelock/client/httpapi"
	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/fencing/keys"
)

func newConsoleCommand(a *app) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "console",
		Short: "See locks and members in a browser",
		Long: `Open the console: who holds what, who is waiting, what is stuck, and the state of the
members. The member on this host serves it at 127.0.0.1:2382. With --endpoints, or
without such a member, this command serves it until SIGINT or SIGTERM, on a free port of
this host.

If the cluster has users, the page asks for a name and a password; --cert does not log
you in. If your users only have certificates, create one with a password ("fencelock auth
grant"), or import your certificate into the browser and open a member's own console.`,
		Args: arguments(0, 0, "no arguments"),
		RunE: interruptible(func(cmd *cobra.Command, _ []string) error {
			cfg, err := a.loadConfig(cmd)
			if err != nil {
				return err
			}
			here := "http://" + config.DefaultHTTP
			if slices.Equal(cfg.Client.Endpoints, []string{client.DefaultEndpoint}) && !cfg.Server.Break && cfg.Client.Namespace == keys.DefaultNamespace && answers(cmd.Context(), here+console.Path) {
				return a.browse(here)
			}
			settings, err := cfg.Client.Config()
			if err != nil {
				return &usageError{err: err}
			}
			if settings.Username != "" {
				return usagef(cmd, "omit --user: the page asks you to log in")
			}
			server, err := serveHTTP(cmd.Context(), "127.0.0.1:0", httpapi.Config{Client: settings, ConsoleOnly: true}, console.Config{Break: cfg.Server.Break}, nil)
			if err != nil {
				return err
			}
			err = a.browse(server.url)
			<-cmd.Context().Done()
			return errors.Join(err, server.Close())
		}),
	}
	config.AddFlags(cmd.Flags(), "server.console-break")
	return cmd
}

// answers reports whether there is a console at a URL, even if it requires a login.
func answers(ctx context.Context, url string) bool {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url+"/style.css", nil)
	if err != nil {
		return false
	}
	resp, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(req)
	if err != nil {
		return false
	}
	defer resp.Body.Close()
	return resp.StatusCode == http.StatusOK
}

// browse prints a URL, and opens it if there is a desktop.
func (a *app) browse(url string) error {
	if _, err := fmt.Fprintln(a.Stdout, url); err != nil {
		return err
	}
	command := map[string][]string{"darwin": {"open"}, "windows": {"rundll32", "url.dll,FileProtocolHandler"}}[runtime.GOOS]
	if a.env("DISPLAY")+a.env("WAYLAND_DISPLAY") != "" {
		command = []string{"xdg-open"}
	}
	if command != nil && isTerminal(a.Stdout) {
		if browser := exec.Command(command[0], append(command[1:], url)...); browser.Start() == nil { // otherwise, the printed URL has to do
			return browser.Process.Release()
		}
	}
	return nil
}
