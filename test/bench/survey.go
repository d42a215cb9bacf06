// This file is the command survey, which looks for costs that grow faster than their input. The scenes in survey_scenes.go say
// what is measured, and survey_probes.go measures it.

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/fencelock/fencelock/client"
)

// scene is a state of the cluster, or a load, that comes in two sizes.
type scene struct {
	name    string // calls the size N
	sizes   [2]int
	prepare func(*site) // may be nil
	probes  []probe     // they run in order, and one may need the file or the users that an earlier one has made
	bulky   bool        // it leaves so much behind that the next scene needs new members
}

// probe measures one feature through one interface.
type probe struct {
	name    string
	linear  bool // its input grows with the size; otherwise it should cost the same at any size
	measure func(*site) cost
}

// rowName returns the name by which -run selects a probe.
func (s scene) rowName(p probe) string { return s.name + ": " + p.name }

// cost is what an operation takes.
type cost struct {
	client, servers   float64 // milliseconds of processor time
	requests, commits float64
	kilobytes         float64 // sent by the members over gRPC

	clientPeak, memberPeak int // bytes of resident memory
}

// per returns the cost of one of n operations.
func (c cost) per(n int) cost {
	for _, figure := range []*float64{&c.client, &c.servers, &c.requests, &c.commits, &c.kilobytes} {
		*figure /= float64(n)
	}
	return c
}

// growthMargin is how many times faster than its input a cost may grow before it is marked. It leaves room for noise.
const growthMargin = 2

// outgrown describes the figures that have grown too fast, given that the input has grown by a factor. A figure counts as at
// least its floor, because the members' own work makes up most of a smaller one.
func outgrown(small, large cost, input float64) (marks []string) {
	for _, f := range []struct {
		name                string
		small, large, floor float64
	}{
		{"time", small.client + small.servers, large.client + large.servers, 0.1},
		{"requests", small.requests, large.requests, 1},
		{"commits", small.commits, large.commits, 1},
		{"bytes", small.kilobytes, large.kilobytes, 1},
	} {
		if growth := f.large / max(f.small, f.floor); growth > growthMargin*input {
			marks = append(marks, fmt.Sprintf("%s ×%.1f", f.name, growth))
		}
	}
	return marks
}

// survey is one run of the command.
type survey struct {
	bench
	members *deployment // nil until a scene needs them
}

func benchSurvey(ctx context.Context, args []string) {
	v := &survey{bench: bench{options: newOptions("survey"), ttl: time.Minute}}
	v.Func("checkout", "measure the clients of this other `directory`, and its command", setPath(&v.checkout))
	v.Func("fencelock", "use this `program` as the command and for the members, instead of building it", setPath(&v.program))
	v.IntVar(&v.divide, "divide", 1, "divide the large sizes and the number of calls by this `number`, for a quick look")
	var rows []string
	for _, s := range scenes() {
		rows = append(rows, names(s.probes, s.rowName)...)
	}
	v.parse(args, rows)
	if v.divide < 1 {
		check(errors.New("-divide must be above zero"))
	}

	var scratch deployment
	defer scratch.stop()
	if v.program == "" {
		v.program = filepath.Join(scratch.tempDir(), "fencelock")
		out, err := exec.Command("go", "build", "-C", v.clientSource(), "-o", v.program, "./cmd/fencelock").CombinedOutput()
		check(err, "build fencelock, which works only from test/bench", string(out))
	}

	columns := []any{"row", "N", "client, ms", "servers, ms", "requests", "commits", "kB sent", "client's peak, MiB",
		"a member's peak, MiB", "grows faster than its input"}
	printRow(columns...)
	fmt.Println(strings.Repeat("|---", len(columns)) + "|")

	defer v.stopMembers()
	for _, s := range scenes() {
		s.probes = slices.DeleteFunc(s.probes, func(p probe) bool { return !v.run.MatchString(s.rowName(p)) })
		v.measureScene(ctx, s)
	}
	if v.failures > 0 {
		check(fmt.Errorf("%d rows have failed", v.failures))
	}
}

// measureScene runs the probes of a scene at the small size, and then those that have succeeded at the large one.
func (v *survey) measureScene(ctx context.Context, s scene) {
	s.sizes[1] = max(s.sizes[0], s.sizes[1]/v.divide)
	small := map[string]cost{}

	err := try(func() {
		v.visit(ctx, s, s.sizes[0], func(p probe, c cost) { small[p.name] = c })
		s.probes = slices.DeleteFunc(s.probes, func(p probe) bool { return small[p.name] == cost{} })
		v.visit(ctx, s, s.sizes[1], func(p probe, large cost) { printCosts(s, p, small[p.name], large) })
	})
	if err != nil {
		v.printFailure(ctx, err, s.name)
	}
	if err != nil || s.bulky {
		v.stopMembers()
	}
}

// visit prepares a scene at one size, and reports the cost of each probe. It prints a line for a probe that fails.
func (v *survey) visit(ctx context.Context, s scene, n int, report func(probe, cost)) {
	if len(s.probes) == 0 {
		return
	}
	progress("%s, with N = %s", s.name, thousands(n))
	v.turns++
	at := &site{survey: v, ctx: ctx, n: n, prefix: fmt.Sprintf("busy/%d/", v.turns)}
	defer at.scratch.stop()
	if s.prepare != nil {
		s.prepare(at)
	}

	for _, p := range s.probes {
		switch err := try(func() { report(p, p.measure(at)) }); {
		case v.checkout != "" && errors.Is(err, errMissing):
			printRow(s.rowName(p), "skipped for this checkout")
		case err != nil:
			v.printFailure(ctx, err, s.rowName(p))
		}
	}
}

func printCosts(s scene, p probe, small, large cost) {
	both := func(small, large float64) string {
		if small == 0 && large == 0 {
			return ""
		}
		return short(small) + " → " + short(large)
	}
	const mebibyte = 1 << 20

	input := 1.0
	if p.linear {
		input = float64(s.sizes[1]) / float64(s.sizes[0])
	}
	printRow(s.rowName(p), thousands(s.sizes[0])+" → "+thousands(s.sizes[1]),
		both(small.client, large.client), both(small.servers, large.servers),
		both(small.requests, large.requests), both(small.commits, large.commits), both(small.kilobytes, large.kilobytes),
		both(float64(small.clientPeak)/mebibyte, float64(large.clientPeak)/mebibyte),
		both(float64(small.memberPeak)/mebibyte, float64(large.memberPeak)/mebibyte),
		strings.Join(outgrown(small, large, input), ", "))
}

// cluster returns three secured members, and starts them if necessary.
func (v *survey) cluster(ctx context.Context) *deployment {
	if v.members == nil {
		v.members = &deployment{security: certificates, drivers: map[string]*driver{}}
		startMembers(ctx, v.members, v.program)
		if v.divide == 1 {
			v.members.touchHeaps(ctx)
		}
	}
	return v.members
}

func (v *survey) stopMembers() {
	if v.members != nil {
		v.members.stop()
		v.members = nil
	}
}

// site is a scene at one size.
type site struct {
	*survey
	ctx       context.Context
	n         int
	prefix    string     // of all its locks
	sequencer string     // of a lock that the scene holds, if any
	scratch   deployment // has no servers; it cleans up when the probes are done
	dir       string     // for files, once expand has created it
}

// connect returns a client that is closed when the probes are done.
func (s *site) connect() *client.Client {
	members := s.cluster(s.ctx)
	c := newClient(target{endpoints: members.endpoints, ttl: s.ttl, login: members.login(userName(0))})
	s.scratch.cleanup(func() { c.Close() })
	return c
}

// expand replaces $N, $PREFIX, $SEQUENCER and $DIR, and replaces $NEW with a number that has not been used.
func (s *site) expand(text string) string {
	if s.dir == "" {
		s.dir = s.scratch.tempDir()
	}
	s.turns++
	values := map[string]any{"N": s.n, "PREFIX": s.prefix, "SEQUENCER": s.sequencer, "DIR": s.dir, "NEW": s.turns}
	return os.Expand(text, func(name string) string { return fmt.Sprint(values[name]) })
}
