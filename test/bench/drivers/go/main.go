// Command go is the benchmark's driver for Go. See the type driver in driver.go. Its callers never pause.
//
// It uses only the public packages, so that it can be built in the checkout of another release.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing/kv"
)

func main() {
	ctx := context.Background()
	cfg := must(client.ConfigFromEnv())
	cfg.TTL = must(time.ParseDuration(os.Args[2] + "s"))

	var l *load
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		switch command, args, _ := strings.Cut(lines.Text(), " "); command {
		case "start":
			l = openLoad(ctx, cfg, args)
			l.resume(ctx)
		case "finish":
			l.finishing.Store(true)
			l.running.Wait()
		case "resume":
			l.resume(ctx)
		case "audit":
			fmt.Println(l.sum(ctx, -1), l.sum(ctx, 1))
			continue
		case "close":
			for _, c := range l.clients {
				c.Close()
			}
		}
		fmt.Println(l.done.Load(), l.failures.Load())
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// load holds the clients and callers of one start command.
type load struct {
	work      string
	size      int
	prefix    string
	oneLock   bool
	callers   int
	clients   []*client.Client
	transfers []transfer // one for each caller, or one for all; none if the work is a feature

	done, failures atomic.Int64
	finishing      atomic.Bool
	running        sync.WaitGroup
}

// openLoad connects the clients and opens any accounts, given the arguments of a start command.
func openLoad(ctx context.Context, cfg client.Config, args string) *load {
	var (
		l              load
		endpoints      string
		clients, pause int
	)
	must(fmt.Sscan(args, &endpoints, &clients, &l.callers, &l.oneLock, &pause, &l.prefix, &l.work))
	if work, size, found := strings.Cut(l.work, ":"); found {
		l.work = work
		l.size = must(strconv.Atoi(size))
	}

	cfg.Endpoints = strings.Split(endpoints, ",")
	for range clients {
		l.clients = append(l.clients, must(client.New(cfg)))
	}
	if features[l.work] != nil {
		return &l
	}

	if l.oneLock {
		l.transfers = []transfer{{accounts: []string{l.prefix + "all"}, amounts: []int{1}}}
	} else {
		for i := range l.callers {
			accounts := []string{fmt.Sprint(l.prefix, i, "-from"), fmt.Sprint(l.prefix, i, "-to")}
			l.transfers = append(l.transfers, transfer{accounts: accounts, amounts: []int{-1, 1}})
		}
	}
	var opening sync.WaitGroup
	for _, t := range l.transfers {
		opening.Go(func() {
			for _, account := range t.accounts {
				check(l.clients[0].Update(ctx, account, func(_ context.Context, tx kv.Tx) error { return tx.Put("balance", []byte("0")) }))
			}
		})
	}
	opening.Wait()
	return &l
}

// step does a caller's work once.
func (l *load) step(ctx context.Context, i int) error {
	c := l.clients[i%len(l.clients)]
	if len(l.transfers) > 0 {
		return l.transfers[i%len(l.transfers)].run(ctx, c, l.work)
	}

	name := l.prefix + strconv.Itoa(i)
	if l.oneLock {
		name = l.prefix + "all"
	}
	return features[l.work](ctx, call{client: c, prefix: l.prefix, name: name, size: l.size})
}

// resume starts the callers.
func (l *load) resume(ctx context.Context) {
	l.finishing.Store(false)
	for i := range l.callers {
		l.running.Go(func() {
			ctx, cancel := context.WithCancel(ctx) // so that the callers do not contend for one context
			defer cancel()

			for ctx.Err() == nil {
				last := l.finishing.Load()
				if err := l.step(ctx, i); err != nil {
					l.failures.Add(1)
					time.Sleep(10 * time.Millisecond)
					continue
				}

				l.done.Add(1)
				if last {
					return
				}
			}
		})
	}
}

// sum returns the sum of the accounts to which a transfer adds the given amount.
func (l *load) sum(ctx context.Context, amount int) (sum int) {
	for _, t := range l.transfers {
		for i, account := range t.accounts {
			if t.amounts[i] == amount {
				sum += must(strconv.Atoi(string(must(l.clients[0].Peek(ctx, account, "balance")).Value)))
			}
		}
	}
	return sum
}
