package admin

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/internal/input"
)

const (
	// passwordVariable names the environment variable in which scripts pass the new password.
	passwordVariable = "FENCELOCK_NEW_PASSWORD"

	passwordSources = "The new password is read from " + passwordVariable + `, from the first line of
standard input, or from a prompt on a terminal.`

	// maxPassword is bcrypt's limit, in bytes.
	maxPassword = 72
)

// password says how a new user logs in.
type password struct {
	none bool // the user logs in with a certificate instead
}

func (p *password) addFlag(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&p.none, "no-password", false, "set no password; log in with a certificate whose common name is the user name")
}

// read returns the password of a new user, or "" with --no-password.
func (p *password) read(ctx context.Context, a *app.App, user string) (string, error) {
	if p.none {
		return "", nil
	}
	return readPassword(ctx, a, user)
}

// readPassword returns the new password of a user.
func readPassword(ctx context.Context, a *app.App, user string) (string, error) {
	text := a.Getenv(passwordVariable)
	if text == "" {
		var err error
		if text, err = askPassword(ctx, a, user); err != nil {
			return "", fmt.Errorf("read the new password: %w", err)
		}
	}

	switch {
	case text == "":
		return "", &app.UsageError{Err: errors.New("the new password is empty; set " + passwordVariable +
			", or write it to standard input; for a user who logs in with a certificate, pass --no-password")}
	case len(text) > maxPassword:
		return "", &app.UsageError{Err: fmt.Errorf("the new password has %d bytes; want at most %d", len(text), maxPassword)}
	case !utf8.ValidString(text), strings.Contains(text, "\x00"): // UTF-16 without a byte order mark has zero bytes
		return "", &app.UsageError{Err: errors.New("the new password is not UTF-8 text")}
	}
	return text, nil
}

func askPassword(ctx context.Context, a *app.App, user string) (string, error) {
	if file, ok := a.Stdin.(*os.File); ok && term.IsTerminal(int(file.Fd())) {
		return promptPassword(ctx, a, file, user)
	}

	stdin, err := a.TakeStdin("the new password")
	if err != nil {
		return "", err
	}

	// Read a little more than is allowed, to detect passwords that are too long.
	line, err := bufio.NewReader(io.LimitReader(input.Text(stdin), maxPassword+3)).ReadString('\n')
	if err != nil && !errors.Is(err, io.EOF) {
		return "", err
	}
	return strings.TrimRight(line, "\r\n"), nil
}

// promptPassword prompts for the password twice, without an echo. It returns when ctx
// ends; the pending read then ends with the process.
func promptPassword(ctx context.Context, a *app.App, file *os.File, user string) (string, error) {
	before, err := term.GetState(int(file.Fd()))
	if err != nil {
		return "", err
	}

	type answer struct {
		text string
		err  error
	}
	done := make(chan answer, 1)
	go func() {
		text, err := promptTwice(a, int(file.Fd()), user)
		done <- answer{text, err}
	}()

	select {
	case got := <-done:
		return got.text, got.err
	case <-ctx.Done():
		return "", errors.Join(ctx.Err(), term.Restore(int(file.Fd()), before))
	}
}

func promptTwice(a *app.App, fd int, user string) (string, error) {
	var texts [2]string
	for i, prompt := range []string{"New password for " + user + ": ", "Repeat the password: "} {
		fmt.Fprint(a.Stderr, prompt)
		text, err := term.ReadPassword(fd)
		fmt.Fprintln(a.Stderr)
		if err != nil {
			return "", err
		}
		texts[i] = string(text)
	}

	if texts[0] != texts[1] {
		return "", errors.New("the passwords do not match")
	}
	return texts[0], nil
}
