package kubernetes

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kubefence"
	"github.com/fencelock/fencelock/test/require"
)

const lockTTL = 5 * time.Second

func (s *server) locks() (*client.Client, error) {
	return client.New(client.Config{Endpoints: []string{s.endpoint}, TTL: lockTTL})
}

// fromEnvironment is the server that the parent process has started.
func fromEnvironment() *server {
	return &server{url: os.Getenv("SERVER"), endpoint: os.Getenv("ENDPOINT"), operator: os.Getenv("OPERATOR")}
}

// child is a process that plays a role, and what it prints.
type child struct {
	*exec.Cmd
	lines *bufio.Reader
	in    io.WriteCloser
}

func (s *server) child(t testing.TB, as string, env ...string) child {
	t.Helper()
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), append(env, role+"="+as, "SERVER="+s.url, "ENDPOINT="+s.endpoint, "OPERATOR="+s.operator)...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true}
	cmd.Stderr = os.Stderr
	in, errIn := cmd.StdinPipe()
	out, errOut := cmd.StdoutPipe()
	require.NoError(t, errors.Join(errIn, errOut, cmd.Start()))
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	return child{cmd, bufio.NewReader(out), in}
}

func (c child) line(t testing.TB) string {
	t.Helper()
	line, err := c.lines.ReadString('\n')
	if err != nil {
		t.Fatalf("the other process: %v, %q", err, line)
	}
	return strings.TrimSpace(line)
}

// lead is the first leader: it reads a balance of 100, is paused, and writes 110.
func lead() error {
	ctx, s := context.Background(), fromEnvironment()
	locks, err := s.locks()
	if err != nil {
		return err
	}
	l, err := locks.Lock(ctx, os.Getenv("ACCOUNT"))
	if err != nil {
		return err
	}
	cfg := s.config(s.operator)
	if os.Getenv("FENCED") != "" {
		if err := kubefence.Wrap(ctx, cfg, l.Sequencer); err != nil {
			return err
		}
	}
	maps, name := kubernetes.NewForConfigOrDie(cfg).CoreV1().ConfigMaps("default"), os.Getenv("ACCOUNT")
	balance, err := claim(ctx, maps, name)
	if err = errors.Join(err, l.Err()); err != nil {
		return err
	}
	fmt.Println("read", balance)
	if _, err := bufio.NewReader(os.Stdin).ReadString('\n'); err != nil {
		return err
	}
	fmt.Println("wrote:", kubefence.Error(setBalance(ctx, maps, name, "110")))
	return nil
}

// Both ways to lose an update fail with the fence. Without it they succeed, which shows
// that the test can detect a loss.
func TestPausedLeader(t *testing.T) {
	for _, test := range []struct {
		name             string
		fenced, crossing bool
		want             string
	}{
		{"late write, no fence", false, false, "110"}, // 120 is lost
		{"late write", true, false, "120"},
		{"crossing, no fence", false, true, "120"}, // 110 was acknowledged, and is lost
		{"crossing", true, true, "120"},            // 110 was refused
	} {
		t.Run(test.name, func(t *testing.T) { pausedLeader(t, test.fenced, test.crossing, test.want) })
	}
}

func pausedLeader(t *testing.T, fenced, crossing bool, want string) {
	t.Parallel()
	s := api(t)
	name, env := s.newAccount(t), []string{}
	if fenced {
		env = append(env, "FENCED=yes")
	}
	a := s.child(t, "leader", append(env, "ACCOUNT="+name)...)
	if got := a.line(t); got != "read 100" {
		t.Fatalf("the first leader: %s", got)
	}
	require.NoError(t, a.Process.Signal(syscall.SIGSTOP))
	wake := func() {
		fmt.Fprintln(a.in)
		require.NoError(t, a.Process.Signal(syscall.SIGCONT))
		if got := a.line(t); strings.Contains(got, fencing.ErrStale.Error()) != fenced {
			t.Errorf("the first leader's late write: %s", got)
		}
	}
	locks, err := s.locks()
	require.NoError(t, err)
	defer locks.Close()
	l, err := locks.Lock(t.Context(), name)
	require.NoError(t, err)
	cfg := s.config(s.operator)
	if fenced {
		cfg = s.fenced(t, s.operator)
	}
	maps, ctx := kubernetes.NewForConfigOrDie(cfg).CoreV1().ConfigMaps("default"), fencing.NewContext(t.Context(), l.Sequencer())
	if balance, err := claim(ctx, maps, name); err != nil || balance != "100" {
		t.Fatalf("the second leader read %q, %v", balance, err)
	}
	if crossing {
		wake()
	}
	require.NoError(t, setBalance(ctx, maps, name, "120"))
	if !crossing {
		wake()
	}
	cm, err := maps.Get(t.Context(), name, meta.GetOptions{})
	require.NoError(t, err)
	if got := cm.Data["balance"]; got != want {
		t.Errorf("in the end: got %s, want %s", got, want)
	}
}
