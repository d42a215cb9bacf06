package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/admin"
)

// probeTimeout bounds each step of a probe. It is long, because some rows are slow in earlier releases.
const probeTimeout = 5 * time.Minute

// errMissing is the error of a probe whose feature may not exist.
var errMissing = errors.New("the first call has failed")

// meter returns what the members spend while f runs, including their own periodic work.
func (s *site) meter(f func()) (c cost) {
	members := s.cluster(s.ctx)
	count := func(sign float64) {
		const received = "grpc_server_msg_received_total"
		for _, url := range members.metrics {
			page := scrape(s.ctx, url)
			c.requests += sign * (page.sum(received) - page.sum(received+`{grpc_method="Check"`))
			c.requests += sign * page.sum("fencelock_http_transactions_total")
			c.commits += sign * page.sum("etcd_server_proposals_committed_total")
			c.kilobytes += sign * page.sum("etcd_network_client_grpc_sent_bytes_total")
		}
	}

	members.settle(s.ctx)
	for _, m := range members.servers {
		resetPeakMemory(m.(*member).Pid())
	}
	count(-1)
	before := members.cpu()

	f()

	c.servers = milliseconds(members.cpu() - before)
	count(1)
	c.commits /= float64(len(members.servers)) // each member counts all of them
	c.kilobytes /= 1000
	for _, m := range members.servers {
		c.memberPeak = max(c.memberPeak, peakMemory(m.(*member).Pid()))
	}
	return c
}

func milliseconds(d time.Duration) float64 { return 1000 * d.Seconds() }

// resetPeakMemory makes a process's present memory its peak. See clear_refs in proc(5).
func resetPeakMemory(pid int) {
	check(os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", pid), []byte("5"), 0))
}

// calls is a load for a [driver]. Its cost is that of one call.
type calls struct {
	work    string // expanded by [site.expand]
	crowd   bool   // there are N callers; otherwise there is one
	clients int    // how many clients the callers share at most; default: 1
	oneLock bool
	least   int // how many calls are measured at least; default: 100
	linear  bool
}

// in returns a probe for each of the languages.
func (c calls) in(name string, languages ...*language) (all []probe) {
	for _, l := range languages {
		all = append(all, probe{name + " in " + l.name, c.linear, func(s *site) cost { return s.drive(l, c) }})
	}
	return all
}

// drive measures calls in a language. Its driver is warmed up once, and lives as long as the members, unless a call fails.
func (s *site) drive(l *language, c calls) cost {
	members := s.cluster(s.ctx)
	d := members.drivers[l.name]
	isNew := d == nil
	if isNew {
		d = s.startDriver(s.fencelockIn(l), members)
		d.timeout = probeTimeout
	}

	delete(members.drivers, l.name)
	defer func() {
		if members.drivers[l.name] == nil {
			_ = d.cmd.Process.Kill() // its callers would retry forever
		}
	}()

	if isNew {
		s.runCalls(l, d, calls{work: string(withLocks), least: 25 * l.warmUpTurns}, 16, "busy/warm/")
	}
	callers := 1
	if c.crowd {
		callers = s.n
	}
	result := s.runCalls(l, d, c, callers, s.prefix)
	members.drivers[l.name] = d
	return result
}

// runCalls lets each caller open its connection and make a call or two, and then measures the next calls.
func (s *site) runCalls(l *language, d *driver, c calls, callers int, prefix string) cost {
	members := s.cluster(s.ctx)
	endpoints := members.endpoints
	if l != golang {
		endpoints = names(endpoints, members.httpURL)
	}
	finishAfter := func(calls int64) (done int64) {
		for deadline := time.Now().Add(probeTimeout); ; sleep(s.ctx, 20*time.Millisecond) {
			switch now := d.send(s.ctx, "count"); {
			case now.failures > 0 && now.pairs == 0:
				check(errMissing)
			case now.failures > 0 || time.Now().After(deadline):
				check(fmt.Errorf("%d calls have succeeded, and %d have failed", now.pairs, now.failures))
			case now.pairs >= calls:
				return d.send(s.ctx, "finish").pairs
			}
		}
	}

	clients := min(callers, cmp.Or(c.clients, 1))
	d.send(s.ctx, "start", strings.Join(endpoints, ","), clients, callers, c.oneLock, 0, prefix, s.expand(c.work))
	before := finishAfter(1)

	pid := d.cmd.Process.Pid
	resetPeakMemory(pid)
	var after int64
	var used time.Duration
	result := s.meter(func() {
		began := cpu(pid)
		d.send(s.ctx, "resume")
		after = finishAfter(before + int64(max(1, cmp.Or(c.least, 100)/s.divide)))
		used = cpu(pid) - began
	})
	result.client = milliseconds(used)
	result.clientPeak = peakMemory(pid)

	d.send(s.ctx, "close")
	return result.per(int(after - before))
}

// command returns a probe that runs a short command several times, as an ordinary user. [site.expand] expands its words.
func command(words string) probe { return commandAs(userName(0), words, 5, false) }

// bulkCommand returns a probe that runs a command once, whose input grows with the size.
func bulkCommand(words string) probe { return commandAs(userName(0), words, 1, true) }

// adminCommand is bulkCommand for an administrator.
func adminCommand(words string) probe { return commandAs(admin.Root, words, 1, true) }

func commandAs(user, words string, times int, linear bool) probe {
	name := "fencelock " + strings.NewReplacer("${PREFIX}", "P/", "$DIR/", "", "$", "").Replace(words)
	return probe{name, linear, func(s *site) cost {
		var used time.Duration
		var peak int
		result := s.meter(func() {
			for range times {
				took, memory := s.runCommand(user, words)
				used += took
				peak = max(peak, memory)
			}
		})
		result.client = milliseconds(used)
		result.clientPeak = peak
		return result.per(times)
	}}
}

// runCommand runs fencelock, and returns the processor time of it and its children, and its own peak memory.
func (s *site) runCommand(user, words string) (used time.Duration, peak int) {
	ctx, cancel := context.WithTimeout(s.ctx, probeTimeout)
	defer cancel()

	members := s.cluster(ctx)
	cmd := exec.CommandContext(ctx, s.program, names(strings.Fields(words), s.expand)...)
	cmd.Env = append(members.login(user).variables(),
		"FENCELOCK_CLIENT_ENDPOINTS="+strings.Join(members.endpoints, ","), "PATH="+os.Getenv("PATH"))
	var complaint strings.Builder
	cmd.Stderr = &complaint
	check(cmd.Start())

	exited := make(chan error, 1)
	go func() { exited <- cmd.Wait() }()
	for len(exited) == 0 {
		peak = max(peak, peakMemory(cmd.Process.Pid))
		time.Sleep(5 * time.Millisecond)
	}

	err := <-exited
	if err != nil && strings.Contains(complaint.String(), "no command") {
		err = errMissing
	}
	check(err, strings.TrimSpace(complaint.String()))
	return cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime(), peak
}

// page returns a probe that gets a page of the console from a member.
func page(path string, linear bool) probe {
	return probe{"GET " + strings.ReplaceAll(path, "${PREFIX}", "P/"), linear, func(s *site) cost {
		members := s.cluster(s.ctx)
		browser := http.Client{Timeout: probeTimeout, Transport: &http.Transport{TLSClientConfig: members.login(userName(0)).tlsConfig()}}
		defer browser.CloseIdleConnections()

		const times = 2
		url := members.httpURL(members.endpoints[0]) + s.expand(path)
		return s.meter(func() {
			for range times {
				response := must(browser.Do(must(http.NewRequestWithContext(s.ctx, http.MethodGet, url, nil))))
				must(io.Copy(io.Discard, response.Body))
				response.Body.Close()
				if response.StatusCode != http.StatusOK {
					check(errors.New(response.Status))
				}
			}
		}).per(times)
	}}
}

// fenceProbe returns a probe for a row of the command fences. It makes as many fenced writes as times says for the size.
func fenceProbe(name string, write func(n int) fencedWrite, times func(n int) int) probe {
	return probe{name + " in Go", true, func(s *site) cost {
		if s.checkout != "" { // the fences are linked into this program
			check(errMissing)
		}
		s.stopMembers() // so that the store is the only child process

		var store deployment
		defer store.stop()
		_, fenced := write(s.n)(fencing.NewContext(s.ctx, fencing.Sequencer{Lock: guard, Token: 33}), &store)
		check(fenced())

		self := os.Getpid()
		client, servers := cpu(self), descendantsCPU(self)
		for range times(s.n) {
			check(fenced())
		}
		return cost{client: milliseconds(cpu(self) - client), servers: milliseconds(descendantsCPU(self) - servers)}
	}}
}

// descendantsCPU returns the processor time of a process's living descendants. PostgreSQL has a process for each connection.
func descendantsCPU(pid int) (sum time.Duration) {
	for _, list := range must(filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", pid))) {
		children, _ := os.ReadFile(list) // the thread may have ended
		for _, word := range strings.Fields(string(children)) {
			child := must(strconv.Atoi(word))
			_ = try(func() { sum += cpu(child) + descendantsCPU(child) }) // and so may the child
		}
	}
	return sum
}
