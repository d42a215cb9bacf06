package serve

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

	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/cmd/internal/console"
	"github.com/fencelock/fencelock/cmd/internal/gateway"
	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/secure/connlimit"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// NewConsoleCommand returns "fencelock console".
func NewConsoleCommand(a *app.App) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "console",
		Short: "View locks and members in a browser",
		Long: `Open the web console, which shows who holds each lock, who is waiting, and the state of
the members.

If a member is running on this host, the command opens that member's console at
127.0.0.1:2382. Otherwise, or if you pass --endpoints, it serves the console itself on a
free local port until it receives SIGINT or SIGTERM.

If the cluster has users, the page asks for a user name and password. --cert does not log
you in. If your users only have certificates, either create a user with a password
("fencelock auth grant"), or import your certificate into the browser and open a member's
own console.

` + hangupHelp,
		Example: `  fencelock console
  fencelock console --endpoints a.example:2379,b.example:2379`,
		Args: app.Args(0, 0, "no arguments"),
		RunE: app.Interruptible(func(cmd *cobra.Command, _ []string) error {
			ctx, stop := catchHangups().handle(cmd.Context(), newLogger(a.Stderr, "warn", "console"))
			defer stop()
			cmd.SetContext(ctx)

			cfg, err := a.LoadConfig(cmd)
			if err != nil {
				return err
			}

			local := "http://" + config.DefaultHTTP
			if hasDefaults(cfg) && isConsole(ctx, local+console.Path) {
				return browse(a, local)
			}

			settings, err := cfg.Client.Config()
			if err != nil {
				return &app.UsageError{Err: err}
			}
			if settings.Username != "" || settings.JWTFile != "" {
				return app.Usagef(cmd, "omit --user and --jwt-file: the page asks you to log in")
			}

			api := gateway.Config{Client: settings, ConsoleOnly: true}
			limit := connlimit.New(connlimit.ForClients()).Limit
			server, err := serveHTTP(ctx, "127.0.0.1:0", limit, api, console.Config{Break: cfg.Server.Break}, nil)
			if err != nil {
				return err
			}

			err = browse(a, server.url)
			<-ctx.Done()
			return errors.Join(err, server.Close())
		}),
	}

	config.AddFlags(cmd.Flags(), "server.console-break")
	return cmd
}

// hasDefaults reports whether the console of a member on this host shows what cfg asks for.
func hasDefaults(cfg config.Config) bool {
	return slices.Equal(cfg.Client.Endpoints, []string{conn.DefaultEndpoint}) &&
		cfg.Client.Namespace == keys.DefaultNamespace && !cfg.Server.Break
}

// isConsole reports whether there is a console at a URL, even if it requires a login.
func isConsole(ctx context.Context, url string) bool {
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
func browse(a *app.App, url string) error {
	if _, err := fmt.Fprintln(a.Stdout, url); err != nil {
		return err
	}

	var browser *exec.Cmd
	switch {
	case !output.IsTerminal(a.Stdout):
		return nil
	case a.Getenv("DISPLAY") != "" || a.Getenv("WAYLAND_DISPLAY") != "":
		browser = exec.Command("xdg-open", url)
	case runtime.GOOS == "darwin":
		browser = exec.Command("open", url)
	case runtime.GOOS == "windows":
		browser = exec.Command("rundll32", "url.dll,FileProtocolHandler", url)
	default:
		return nil
	}

	if err := browser.Start(); err != nil {
		return nil // the user can still open the printed URL
	}
	return browser.Process.Release()
}
