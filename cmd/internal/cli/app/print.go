package app

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// Confirm asks the user a question on a terminal, and returns an error unless the answer
// is yes. It does not ask if yes is set, or if there is no terminal.
func (a *App) Confirm(ctx context.Context, yes bool, question string) error {
	if yes || !a.CanAsk() {
		return nil
	}

	fmt.Fprint(a.Stderr, output.Wrap(question+" [y/N]", a.Screen(a.Stderr).Width, 0)+" ")
	answer, err := RunCancelable(ctx, func() (string, error) { return bufio.NewReader(a.Stdin).ReadString('\n') })
	if err != nil && ctx.Err() != nil {
		return err
	}

	if !slices.Contains([]string{"y", "yes"}, strings.ToLower(strings.TrimSpace(answer))) {
		return errors.New("not confirmed; nothing was changed")
	}
	return nil
}

// CanAsk reports whether there is a terminal for Confirm.
func (a *App) CanAsk() bool { return output.IsTerminal(a.Stdin) && output.IsTerminal(a.Stderr) }

// Print writes a result in the format selected by the "output" setting.
func (a *App) Print(format string, v output.Tabular) error {
	if err := a.render(a.Stdout, format, v); err != nil {
		return fmt.Errorf("write the result: %w", err)
	}
	return nil
}

// PrintPart is like Print for one part of a list that is too long to collect. Together, the parts form one JSON array,
// one YAML sequence, or one table whose columns are aligned within each part. A part may be empty only if it is both the
// first and the last.
func (a *App) PrintPart(format string, part output.Tabular, first, last bool) error {
	var whole bytes.Buffer
	if err := a.render(&whole, format, part); err != nil {
		return fmt.Errorf("write the result: %w", err)
	}

	text := whole.Bytes()
	if !first && format != "yaml" {
		_, text, _ = bytes.Cut(text, []byte("\n")) // the header, or the opening bracket
	}
	if !last && format == "json" {
		text = append(bytes.TrimSuffix(text, []byte("\n]\n")), ",\n"...)
	}
	if _, err := a.Stdout.Write(text); err != nil {
		return fmt.Errorf("write the result: %w", err)
	}
	return nil
}

// render writes a result to w as it should appear on standard output.
func (a *App) render(w io.Writer, format string, v output.Tabular) error {
	switch format {
	case "json":
		return output.WriteJSON(w, v)
	case "yaml":
		return output.WriteYAML(w, v)
	}

	var rows strings.Builder
	v.Table(&rows)
	return a.Screen(a.Stdout).LayOut(w, rows.String())
}

// NoteEmpty says on standard error why a result is empty: text names what was looked for, and NoteEmpty adds the
// namespace unless that is the default one.
func (a *App) NoteEmpty(cfg config.Config, text string) {
	if cfg.Client.Namespace != keys.DefaultNamespace {
		text += fmt.Sprintf(" (in the namespace %q)", cfg.Client.Namespace)
	}
	a.Note(text)
}

// PrintStream writes one of several results: in JSON on a single line, in YAML as a separate
// document, and otherwise as line.
func (a *App) PrintStream(format string, v any, line string) error {
	switch format {
	case "json":
		text, err := json.Marshal(v)
		if err != nil {
			return fmt.Errorf("encode the result: %w", err)
		}
		return a.Write(string(text) + "\n")
	case "yaml":
		var text strings.Builder
		if err := output.WriteYAML(&text, v); err != nil {
			return fmt.Errorf("encode the result: %w", err)
		}
		return a.Write("---\n" + text.String())
	}
	return a.Write(line + "\n")
}

// Screen returns the width and color support of w. Colors are used only on a terminal, and not
// if NO_COLOR is set or TERM is "dumb".
func (a *App) Screen(w io.Writer) output.Screen {
	if !output.IsTerminal(w) {
		return output.Screen{}
	}
	return output.Screen{Width: output.Width(w), Colors: a.Getenv("NO_COLOR") == "" && a.Getenv("TERM") != "dumb"}
}

// Write writes text to standard output.
func (a *App) Write(text string) error {
	if _, err := io.WriteString(a.Stdout, text); err != nil {
		return fmt.Errorf("write the value: %w", err)
	}
	return nil
}

// Note prints notes to standard error, one per line. On a terminal, long ones are wrapped.
func (a *App) Note(notes ...string) {
	const prefix = "fencelock:"
	screen := a.Screen(a.Stderr)
	for _, note := range notes {
		if note != "" {
			text := output.Wrap(prefix+" "+note, screen.Width, 2)
			fmt.Fprintln(a.Stderr, screen.Paint(output.Red, prefix)+strings.TrimPrefix(text, prefix))
		}
	}
}
