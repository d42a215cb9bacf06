//go:build linux

package world

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/lease"
	"github.com/fencelock/fencelock/test/faults/chaos/history"
	"github.com/fencelock/fencelock/test/internal/workers"
)

// IdleTTL is the TTL of the idle holders, which is the default in every language.
const IdleTTL = lease.DefaultTTL

// WorkerMode is the first argument of Go's worker. Options.Self must pass the other arguments to [workers.RunGo].
const WorkerMode = "worker"

// Languages returns the clients that can be idle holders.
func Languages() []string { return []string{"go", "python", "javascript", "java"} }

// IdleHolder is a process with one of the real clients. It takes a lock that nobody else wants, and does nothing
// until it is told of its loss. Then it takes the lock again.
type IdleHolder struct {
	Process // Name is the lock's name, such as "idle/java/1"

	language string
	host     *Host
	hostName string // the name of the client on the same host
	cmd      *exec.Cmd

	driving sync.WaitGroup
	mu      sync.Mutex
	holds   []history.IdleHold
	answer  string // the worker's latest answer
}

// openIdleHolders creates as many holders in each language as there are members. Each lists a different member first.
func (w *World) openIdleHolders(context.Context) error {
	for _, language := range w.options.Idle {
		command, err := w.install(language)
		if err != nil {
			return fmt.Errorf("%w\nRun test/setup.sh --all, or leave %s out of -idle", err, language)
		}

		endpoints := w.proxies(language)
		for i := range endpoints {
			rotated := strings.Join(slices.Concat(endpoints[i:], endpoints[:i]), ",")
			cmd := exec.Command(command[0], slices.Concat(command[1:], []string{rotated, fmt.Sprint(IdleTTL.Seconds())})...)
			cmd.Env = append(os.Environ(), w.loginVariables(User)...)

			host := len(w.Idle) % len(w.Hosts.Clients)
			h := &IdleHolder{language: language, host: w.Hosts.Clients[host], hostName: fmt.Sprint("c", host+1), cmd: cmd}
			h.Name = fmt.Sprintf("%s%s/%d", history.IdlePrefix, language, i+1)
			w.Idle = append(w.Idle, h)
			w.onClose(h.Stop)
		}
	}
	return nil
}

// install builds a language's client, and returns the command of its worker.
func (w *World) install(language string) (command []string, err error) {
	module, err := run("go", "env", "GOMOD")
	if err != nil {
		return nil, err
	}
	tree := workers.Tree(filepath.Dir(module))
	dir := filepath.Join(w.folder, language)

	switch language {
	case "python":
		return tree.PythonWorker(), tree.InstallPython(dir)
	case "javascript":
		return tree.JavaScriptWorker(), tree.InstallJavaScript()
	case "java":
		return workers.JavaCommand("Worker"), tree.InstallJava(dir)
	}
	return []string{w.options.Self, WorkerMode}, nil
}

// proxies returns the endpoints for a language's client.
func (w *World) proxies(language string) []string {
	if language != "go" {
		return w.apis()
	}

	var endpoints []string
	for _, m := range w.Members {
		endpoints = append(endpoints, m.Link.Addr())
	}
	return endpoints
}

// Start starts the process, which has only one life.
func (h *IdleHolder) Start() error {
	commands, err := h.cmd.StdinPipe()
	if err != nil {
		return err
	}
	answers, err := h.cmd.StdoutPipe()
	if err != nil {
		return err
	}

	if err := h.startCommand(h.host, h.cmd); err != nil {
		return err
	}
	h.driving.Go(func() { h.drive(commands, bufio.NewScanner(answers)) })
	return nil
}

// Stop kills the process, and leaves its lock to expire. It may be called twice.
func (h *IdleHolder) Stop() error {
	if err := h.Kill(); err != nil {
		return err
	}
	h.driving.Wait()
	return nil
}

// drive sends the worker its commands and records its holds, until the process has ended.
func (h *IdleHolder) drive(commands io.Writer, answers *bufio.Scanner) {
	ask := func(command string) (ok bool, text string) {
		fmt.Fprintln(commands, command) // if the worker has ended, there is no answer either
		if !answers.Scan() {
			return false, ""
		}
		outcome, text, _ := strings.Cut(answers.Text(), " ")
		h.record(func() { h.answer = answers.Text() })
		return workers.Outcome(outcome) == workers.OK, text
	}

	for h.Running() {
		granted, text := ask("lock " + h.Name + " 60")
		sequencer, err := fencing.ParseSequencer(text)
		if !granted || err != nil {
			time.Sleep(time.Second) // an error may come at once while the members are down
			continue
		}

		hold := history.IdleHold{Language: h.language, Lock: h.Name, Host: h.hostName, Token: int64(sequencer.Token),
			Granted: history.Now(), Lost: history.Never}
		h.record(func() { h.holds = append(h.holds, hold) })

		if ended, _ := ask("await-end"); !ended {
			_ = h.Kill() // the worker is most likely dead already; otherwise AwaitIdleHolders reports this
			return
		}

		hold.Lost = history.Now()
		_, hold.Reason = ask("check")
		h.record(func() { h.holds[len(h.holds)-1] = hold })
		ask("unlock")
	}
}

func (h *IdleHolder) record(change func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	change()
}

// holding returns an error unless the holder believes that it holds its lock, and its token is among the given tokens.
func (h *IdleHolder) holding(tokens []int64) error {
	h.mu.Lock()
	defer h.mu.Unlock()

	last := len(h.holds) - 1
	switch {
	case !h.Running():
		return Permanent{fmt.Errorf("the holder of %s has exited; its last answer was %q; output: %s", h.Name, h.answer, h.Text())}
	case last < 0 || h.holds[last].Lost != history.Never:
		return fmt.Errorf("%s is not held; its holder's last answer was %q", h.Name, h.answer)
	case !slices.Contains(tokens, h.holds[last].Token):
		return fmt.Errorf("the claim on %s is gone, and its holder has not been told", h.Name)
	}
	return nil
}

// AwaitIdleHolders waits until all idle holders hold their locks, in their own view and in the cluster's.
func (w *World) AwaitIdleHolders(ctx context.Context) error {
	return Until(ctx, func() error {
		claims, err := w.Etcd.Get(ctx, lockPrefix+history.IdlePrefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())
		if err != nil {
			return err
		}
		var tokens []int64
		for _, kv := range claims.Kvs {
			tokens = append(tokens, kv.CreateRevision)
		}

		for _, h := range w.Idle {
			if err := h.holding(tokens); err != nil {
				return err
			}
		}
		return nil
	})
}

// IdleHolds returns the holds of all idle holders so far.
func (w *World) IdleHolds() []history.IdleHold {
	var holds []history.IdleHold
	for _, h := range w.Idle {
		h.mu.Lock()
		holds = append(holds, h.holds...)
		h.mu.Unlock()
	}
	return holds
}
