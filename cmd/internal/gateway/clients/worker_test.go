package clients

import (
	"bufio"
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/fencelock/fencelock/test/require"
)

// interpreter is Debian's, because the drivers are installed for it.
type interpreter struct {
	program, worker string
	eval            []string // before the text of a program
}

var interpreters = map[string]interpreter{
	"Python":     {"/usr/bin/python3", "worker.py", []string{"-c"}},
	"JavaScript": {"node", "worker.js", []string{"--input-type=module", "--eval"}},
}

func (i interpreter) command(endpoints string, args ...string) *exec.Cmd {
	cmd := exec.Command(i.program, args...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // or a stopped one is woken when the test's group is orphaned
	cmd.Env = append(os.Environ(), "PYTHONPATH=../../../../client/python", "PYTHONDONTWRITEBYTECODE=1", "FENCELOCK_HTTP="+endpoints)
	return cmd
}

func run(t testing.TB, cmd *exec.Cmd) {
	t.Helper()
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
}

type worker struct {
	t       testing.TB
	process *os.Process
	in      io.Writer
	out     *bufio.Scanner
	db      *sql.Conn // runs the queries of a JavaScript worker without a driver
}

func start(t testing.TB, language string, endpoints ...string) *worker {
	t.Helper()
	cmd := interpreters[language].command(strings.Join(endpoints, ","), interpreters[language].worker)
	cmd.Stderr = os.Stderr
	in, err := cmd.StdinPipe()
	require.NoError(t, err)
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start()) // test/setup.sh installs the interpreters
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	return &worker{t: t, process: cmd.Process, in: in, out: bufio.NewScanner(out)}
}

func (p *worker) tell(command ...string) {
	p.t.Helper()
	require.NoError(p.t, second(fmt.Fprintln(p.in, strings.Join(command, " "))))
}

// hear waits for the answer, which must begin with want, and returns the rest.
func (p *worker) hear(want string) string {
	p.t.Helper()
	for p.out.Scan() {
		kind, rest, _ := strings.Cut(p.out.Text(), " ")
		if kind == "query" {
			p.tell(p.query(rest))
			continue
		}
		if kind != want {
			p.t.Fatalf("got %s %s, want %s", kind, rest, want)
		}
		return rest
	}
	p.t.Fatalf("the process ended: %v", p.out.Err())
	panic("unreachable")
}

func (p *worker) must(command ...string) string {
	p.t.Helper()
	p.tell(command...)
	return p.hear("ok")
}

// query runs a statement, and returns its rows in JSON, or its error.
func (p *worker) query(quoted string) string {
	var statement string
	require.NoError(p.t, json.Unmarshal([]byte(quoted), &statement))
	rows, err := read(p.t.Context(), p.db, statement)
	answer := map[string]any{"rows": rows}
	if err != nil {
		answer = map[string]any{"error": err.Error(), "cause": err}
	}
	text, err := json.Marshal(answer)
	require.NoError(p.t, err)
	return string(text)
}

func read(ctx context.Context, db *sql.Conn, statement string) (found [][]any, err error) {
	rows, err := db.QueryContext(ctx, statement)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	found = [][]any{}
	for rows.Next() {
		var value any
		if err := rows.Scan(&value); err != nil {
			return nil, err
		}
		found = append(found, []any{value})
	}
	return found, rows.Err()
}
