package cli

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/fencelock/fencelock/cmd/internal/demo"
)

// demoWorker is the name of demo's hidden subcommand.
const demoWorker = "worker"

func newDemoCommand(a *app) *cobra.Command {
	var html pictureFile
	cmd := &cobra.Command{
		Use:   "demo",
		Short: "Show what a pause does to a lock, and what a fence does about it",
		Long: `Show what a pause does to a lock, and what a fence does about it.

Starts a cluster of three members in this process, on free ports of 127.0.0.1,
and two workers, A and B, that add to an account. A is stopped with SIGSTOP just
before it writes, until its lock has expired and B has got it. There are two
cases, each with a file that only the lock protects, and with the balance behind
the lock's fence:

  late-writer   A writes after B has written
  crossing      A writes after B has read, and before B writes

It takes about ten seconds and leaves nothing behind. The exit code is 1 unless an
update is lost without the fence, and none with it.

--html writes a self-contained page that shows the runs.`,
		Args: arguments(0, 0, "no arguments"),
		RunE: interruptible(func(cmd *cobra.Command, _ []string) error { return runDemo(a, cmd, html) }),
	}
	html.addFlag(cmd.Flags(), "the runs")
	cmd.AddCommand(newDemoWorkerCommand(a))
	return cmd
}

// newDemoWorkerCommand returns the hidden command with which the demo starts its workers.
func newDemoWorkerCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use:    demoWorker,
		Short:  "Run a worker of the demo",
		Hidden: true,
		Args:   arguments(0, 0, "no arguments"),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return demo.Work(cmd.Context(), a.Stdin, a.Stdout)
		},
	}
}

func runDemo(a *app, cmd *cobra.Command, html pictureFile) error {
	cfg, err := a.loadConfig(cmd)
	if err != nil {
		return err
	}
	if err := html.check(cmd); err != nil {
		return err
	}
	program, err := os.Executable()
	if err != nil {
		return fmt.Errorf("demo: find this program, to start the workers: %w", err)
	}
	// The demo must also remove its directory if the terminal is closed or the reader of
	// its output exits. The latter is an error of a write: the signal for it would also come
	// when a member writes to a client that has just exited.
	ctx, stop := signal.NotifyContext(cmd.Context(), syscall.SIGHUP)
	defer stop()
	signal.Ignore(syscall.SIGPIPE)
	settings := demo.Config{Worker: []string{program, cmd.Name(), demoWorker}, Colour: a.screen(a.Stdout).colours}
	if cfg.Output == "table" {
		settings.Text = a.Stdout
	}
	report, err := demo.Run(ctx, settings)
	if err != nil {
		return &exitError{codeFailure, fmt.Errorf("demo: %w", err)}
	}
	return errors.Join(a.demoVerdict(report, cfg.Output), html.write(a.Stderr, report.WriteHTML))
}

// demoVerdict prints the report, unless the timeline has shown it already, and returns an
// error if a run did not end as expected.
func (a *app) demoVerdict(report demo.Report, format string) error {
	var printing error
	if format != "table" {
		printing = a.print(format, demoReport{report})
	}
	if err := report.Check(); err != nil {
		err = fmt.Errorf("demo: not every run ended as expected; please report this, with the demo's output:\n%w", err)
		return &exitError{codeFailure, errors.Join(err, printing)}
	}
	return printing
}

// demoReport prints nothing in table format, because the timeline ends with a table.
type demoReport struct{ demo.Report }

func (demoReport) table(io.Writer) {}

// pictureFile is the value of --html. If it is empty, no picture is written.
type pictureFile string

func (p *pictureFile) addFlag(flags *pflag.FlagSet, of string) {
	flags.StringVar((*string)(p), "html", "", "write a self-contained page that shows "+of+" to this file")
}

// check returns an error early if the file is a directory or its parent directory does
// not exist.
func (p pictureFile) check(cmd *cobra.Command) error {
	if p == "" {
		if cmd.Flags().Changed("html") {
			return usagef(cmd, "--html: the file name is empty")
		}
		return nil
	}
	if file, err := os.Stat(string(p)); err == nil && file.IsDir() {
		return usagef(cmd, "--html %s: it is a directory; name a file in it", p)
	}
	folder, err := os.Stat(filepath.Dir(string(p)))
	switch {
	case err != nil:
		return usagef(cmd, "--html %s: %w", p, err)
	case !folder.IsDir():
		return usagef(cmd, "--html %s: %s is not a directory", p, folder.Name())
	}
	return nil
}

// write writes the file, if there is one, and prints its path.
func (p pictureFile) write(say io.Writer, draw func(io.Writer) error) error {
	if p == "" {
		return nil
	}
	var page bytes.Buffer
	if err := draw(&page); err != nil {
		return err
	}
	if err := os.WriteFile(string(p), page.Bytes(), 0o644); err != nil {
		return fmt.Errorf("write the picture: %w", err)
	}
	path, err := filepath.Abs(string(p))
	if err == nil {
		fmt.Fprintln(say, "The picture is in "+path)
	}
	return err
}
