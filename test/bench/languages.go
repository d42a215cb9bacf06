package main

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"strings"
	"sync"
	"time"
)

const httpPort = ":2382"

// languages returns fencelock with its client for Go, and then with those that use the HTTP API.
func (b *bench) languages() []service {
	ours := b.fencelock()
	return []service{
		ours,
		{name: "Python", start: ours.start, driver: pythonDriver},
		{name: "JavaScript", start: ours.start, driver: javaScriptDriver},
		{name: "Java", start: ours.start, driver: javaDriver},
	}
}

func pythonDriver() *exec.Cmd {
	cmd := exec.Command("python3", "-B", "drivers/driver.py")
	cmd.Env = append(cmd.Environ(), "PYTHONPATH=../../client/python")
	return cmd
}

func javaScriptDriver() *exec.Cmd { return exec.Command("node", "drivers/driver.mjs") }

func javaDriver() *exec.Cmd {
	return exec.Command("java", "-cp", javaClassPath(), "drivers/Driver.java")
}

// javaClassPath compiles the Java client, and returns its classes and dependencies.
var javaClassPath = sync.OnceValue(func() string {
	const module = "../../client/java/fencelock"
	out, err := exec.Command("mvn", "-B", "-q", "-f", module, "compile", "dependency:build-classpath",
		"-DincludeScope=runtime", "-Dmdep.outputFile=target/bench.classpath").CombinedOutput()
	check(err, "build the Java client", string(out))
	return module + "/target/classes:" + string(must(os.ReadFile(module+"/target/bench.classpath")))
})

// driver is a running program from the directory drivers. Its arguments are the TTL in seconds, the number of callers, and a
// prefix for their locks, and FENCELOCK_HTTP names the members. The callers share one client, and each locks and unlocks a lock
// of its own without a pause. For each line of input, the driver prints how many pairs have succeeded so far, and how many have
// failed. It exits at the end of its input.
type driver struct {
	cmd *exec.Cmd
	in  io.WriteCloser
	out *bufio.Reader
}

func (b *bench) startDriver(s service, servers *deployment, callers int) *driver {
	var urls []string
	for _, endpoint := range servers.endpoints {
		host, _, err := net.SplitHostPort(endpoint)
		check(err)
		urls = append(urls, "http://"+host+httpPort)
	}
	b.turns++
	cmd := s.driver()
	cmd.Args = append(cmd.Args, fmt.Sprintf("%.0f", b.ttl.Seconds()), fmt.Sprint(callers), fmt.Sprintf("busy/%d/", b.turns))
	cmd.Env = append(cmd.Environ(), "FENCELOCK_HTTP="+strings.Join(urls, ","))
	cmd.Stderr = os.Stderr
	d := &driver{cmd: cmd, in: must(cmd.StdinPipe()), out: bufio.NewReader(must(cmd.StdoutPipe()))}
	check(cmd.Start())
	return d
}

// read returns what the driver and the servers have done and consumed so far.
func (d *driver) read(servers *deployment) (s sample) {
	must(fmt.Fprintln(d.in))
	_, err := fmt.Fscanln(d.out, &s.pairs, &s.failures)
	check(err, "read the driver's counts")
	s.usage = servers.usage()
	s.clients = cpu(d.cmd.Process.Pid)
	return s
}

// await returns the first reading with more than a number of pairs.
func (d *driver) await(ctx context.Context, servers *deployment, pairs int64) sample {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for {
		s := d.read(servers)
		if s.pairs > pairs {
			return s
		}
		check(ctx.Err(), fmt.Sprintf("no step succeeded, and %d failed", s.failures))
		sleep(ctx, 20*time.Millisecond)
	}
}

// stop gives the driver some time to end its session.
func (d *driver) stop() {
	_ = d.in.Close()
	kill := time.AfterFunc(10*time.Second, func() { _ = d.cmd.Process.Kill() })
	defer kill.Stop()
	_ = d.cmd.Wait()
}

// driveTurn is takeTurn for a client in another language. A lost session shows only in failed calls.
func (b *bench) driveTurn(ctx context.Context, w workload, s service, servers *deployment) sample {
	d := b.startDriver(s, servers, w.callers)
	defer d.stop()
	d.await(ctx, servers, 0)
	sleep(ctx, 20*b.turn/time.Duration(b.divide)) // for the JIT compilers

	before := d.read(servers)
	sleep(ctx, 2*b.turn)
	after := d.await(ctx, servers, before.pairs)
	check(ctx.Err())
	return sample{usage: after.minus(before.usage), pairs: after.pairs - before.pairs, failures: after.failures}
}
