package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// condition is a measurement of fencelock's members under unusual circumstances.
type condition struct {
	name    string
	measure func(ctx context.Context, s *deployment, opts *options)
}

func conditions() []condition {
	return []condition{{"stopped member", stoppedMember}, {"idle locks", idleLocks}, {"users", users}}
}

// stoppedMember stops one member at a time while one client uses 64 locks: first each
// follower, because the client may depend on one of them, and then the leader.
func stoppedMember(ctx context.Context, s *deployment, _ *options) {
	const hang = 5 * time.Second
	fmt.Printf("\n| stopped for %v | client | of its usual rate | longest wait |\n|---|---|---|---|\n", hang)
	for i, role := range []string{"a follower", "the other follower", "the leader"} {
		for _, client := range []service{{"fencelock", connectFencelock(workload{}, ""), s.endpoints}, {"etcd Mutex", connectEtcd(false), s.endpoints}} {
			pool := must(workload{name: "stopped", workers: 64, clients: 1, locks: 64}.connect(ctx, client))
			usual, _, err := pool.turn(ctx, time.Second)
			check(err, client.name)
			step, member := pool.step, s.leaderLast(ctx)[i]
			pool.step = func(ctx context.Context, worker int) error {
				for step(ctx, worker) != nil && ctx.Err() == nil { // failed steps are repeated
				}
				return ctx.Err()
			}
			time.AfterFunc(hang/5, func() { _ = member.Pause() })
			time.AfterFunc(hang/5+hang, func() { _ = member.Resume() })
			during, longest, err := pool.turn(ctx, hang)
			check(err, client.name)
			pool.close()
			fmt.Printf("| %s | %s | %.0f %% | %.2f s |\n", role, client.name, 100*during/usual, longest.Seconds())
		}
	}
}

// leaderLast returns the two followers and the leader.
func (s *deployment) leaderLast(ctx context.Context) []server {
	c, members := s.dialRoot(), slices.Clone(s.servers)
	defer c.Close()
	for i, endpoint := range s.endpoints {
		if status := must(c.Status(ctx, endpoint)); status.Leader == status.Header.MemberId {
			members[i], members[2] = members[2], members[i]
		}
	}
	return members
}

// idleLocks measures the cost of 10,000 locks that a client holds without using them.
func idleLocks(ctx context.Context, s *deployment, _ *options) {
	const watched = 30 * time.Second
	used := func() (ours, theirs time.Duration) { return cpu(os.Getpid()), s.cpu() }
	fmt.Print("\n| idle locks of one client | client | members together |\n|---|---|---|\n")
	measure := func(user, note string, n int) {
		c := s.hold(ctx, user, n)
		defer c.close()
		time.Sleep(3 * time.Second)
		oursBefore, theirsBefore := used()
		time.Sleep(watched)
		ours, theirs := used()
		fmt.Printf("| %d%s | %.1f %% of a core | %.1f %% |\n", n, note, 100*(ours-oursBefore).Seconds()/watched.Seconds(), 100*(theirs-theirsBefore).Seconds()/watched.Seconds())
	}
	measure("", "", 1)
	measure("", "", 10_000)
	s.withUsers(ctx, func(user string) { measure(user, ", users enabled", 10_000) })
}

// hold takes n locks through one fencelock client.
func (s *deployment) hold(ctx context.Context, user string, n int) conn {
	c := must(connectFencelock(workload{}, user)(ctx, s.endpoints, defaultTTL))
	takers := workerPool{workers: 64}
	check(takers.each(func(worker int) error {
		for i := worker; i < n; i += takers.workers {
			if _, err := c.lock(ctx, fmt.Sprint("held/", i)); err != nil {
				return err
			}
		}
		return nil
	}))
	return c
}

// cpu returns the processor time that the members of a cluster have used together.
func (s *deployment) cpu() (sum time.Duration) {
	for _, m := range s.servers {
		sum += cpu(m.(*member).Pid())
	}
	return sum
}

// cpu returns the processor time that a process has used, from /proc.
func cpu(pid int) time.Duration {
	text := must(os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid)))
	fields := bytes.Fields(text[bytes.LastIndexByte(text, ')'):]) // the program's name may contain spaces
	user, system := must(strconv.Atoi(string(fields[12]))), must(strconv.Atoi(string(fields[13])))
	return time.Duration(user+system) * 10 * time.Millisecond
}

// users measures lock and unlock for a client that holds 1,000 other locks, alternating
// between members without and with users.
func users(ctx context.Context, s *deployment, opts *options) {
	var with, without []float64
	for range opts.rounds {
		without = append(without, s.besideHeld(ctx, "", opts.turn))
		s.withUsers(ctx, func(user string) { with = append(with, s.besideHeld(ctx, user, opts.turn)) })
	}
	fmt.Printf("\n1,000 locks held, users enabled: %.0f/s; against no users %s\n", median(with), ratios(with, without))
}

// withUsers enables users while f runs. Their passwords are their names.
func (s *deployment) withUsers(ctx context.Context, f func(user string)) {
	const root, user = "root", "bench"
	c := dialEtcd(s.endpoints, "")
	defer c.Close()
	for _, name := range []string{root, user} {
		if _, err := c.UserAdd(ctx, name, name); err == nil { // otherwise an earlier call has added it
			must(c.RoleAdd(ctx, name))
			must(c.UserGrantRole(ctx, name, name))
		}
	}
	must(c.RoleGrantPermission(ctx, user, "\x00", "\x00", clientv3.PermissionType(clientv3.PermReadWrite)))
	must(c.AuthEnable(ctx))
	f(user)
	admin := dialEtcd(s.endpoints, root)
	defer admin.Close()
	must(admin.AuthDisable(ctx))
}

func (s *deployment) besideHeld(ctx context.Context, user string, length time.Duration) float64 {
	c := s.hold(ctx, user, 1000)
	defer c.close()
	one := workerPool{workers: 1, step: func(ctx context.Context, _ int) error { return c.use(ctx, "free", false) }}
	rate, _, err := one.turn(ctx, length)
	check(err)
	return rate
}
