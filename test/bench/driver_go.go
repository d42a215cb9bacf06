package main

import (
	"bufio"
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing/kv"
)

// runGoDriver is the [driver] for Go. It only makes transfers, and its callers never pause.
func runGoDriver(ctx context.Context, ttlSeconds string) {
	to := target{ttl: must(time.ParseDuration(ttlSeconds + "s")), login: login{files: client.TLSFiles{
		CACert: os.Getenv("FENCELOCK_CLIENT_CACERT"),
		Cert:   os.Getenv("FENCELOCK_CLIENT_CERT"),
		Key:    os.Getenv("FENCELOCK_CLIENT_KEY"),
	}}}

	var l *transferLoad
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		switch command, args, _ := strings.Cut(lines.Text(), " "); command {
		case "start":
			l = openTransferLoad(ctx, to, args)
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

// transferLoad holds the clients and callers of one start command.
type transferLoad struct {
	work      work
	callers   int
	clients   []*client.Client
	transfers []transfer // one for each caller, or one for all

	done, failures atomic.Int64
	finishing      atomic.Bool
	running        sync.WaitGroup
}

// openTransferLoad connects the clients and opens the accounts, given the arguments of a start command.
func openTransferLoad(ctx context.Context, to target, args string) *transferLoad {
	var (
		l                 transferLoad
		endpoints, prefix string
		clients, pause    int
		oneLock           bool
	)
	must(fmt.Sscan(args, &endpoints, &clients, &l.callers, &oneLock, &pause, &prefix, &l.work))

	to.endpoints = strings.Split(endpoints, ",")
	for range clients {
		l.clients = append(l.clients, newClient(to))
	}

	if oneLock {
		l.transfers = []transfer{{accounts: []string{prefix + "all"}, amounts: []int{1}}}
	} else {
		for i := range l.callers {
			accounts := []string{fmt.Sprint(prefix, i, "-from"), fmt.Sprint(prefix, i, "-to")}
			l.transfers = append(l.transfers, transfer{accounts: accounts, amounts: []int{-1, 1}})
		}
	}
	check(each(len(l.transfers), func(i int) {
		for _, account := range l.transfers[i].accounts {
			check(l.clients[0].Update(ctx, account, func(_ context.Context, tx kv.Tx) error { return tx.Put("balance", []byte("0")) }))
		}
	}))
	return &l
}

// resume starts the callers.
func (l *transferLoad) resume(ctx context.Context) {
	l.finishing.Store(false)
	for i := range l.callers {
		l.running.Go(func() {
			ctx, cancel := context.WithCancel(ctx) // so that the callers do not contend for one context
			defer cancel()

			for ctx.Err() == nil {
				last := l.finishing.Load()
				if err := l.transfers[i%len(l.transfers)].run(ctx, l.clients[i%len(l.clients)], l.work); err != nil {
					l.failures.Add(1)
					sleep(ctx, 10*time.Millisecond)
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
func (l *transferLoad) sum(ctx context.Context, amount int) (sum int) {
	for _, t := range l.transfers {
		for i, account := range t.accounts {
			if t.amounts[i] == amount {
				sum += must(strconv.Atoi(string(must(l.clients[0].Peek(ctx, account, "balance")).Value)))
			}
		}
	}
	return sum
}

// transfer adds an amount to each of its accounts.
type transfer struct {
	accounts []string
	amounts  []int
}

func (t transfer) run(ctx context.Context, c *client.Client, how work) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()

	switch how {
	case withLocks:
		return c.DoAll(ctx, t.accounts, func(ctx context.Context, locks client.LockSet) error { return locks.Update(ctx, t.book) })
	case byUpdate:
		return c.UpdateAll(ctx, t.accounts, t.book)
	case byUpdateOnce:
		input := []byte(strings.Join(t.accounts, " "))
		request := kv.Request{ID: rand.Text(), Lock: t.accounts[0], Input: input, Remember: 10 * time.Minute}
		_, err := c.UpdateOnce(ctx, t.accounts, request, func(ctx context.Context, txs kv.Txs) ([]byte, error) {
			return []byte("paid"), t.book(ctx, txs)
		})
		return err
	}
	return fmt.Errorf("unknown work %q", how)
}

func (t transfer) book(_ context.Context, txs kv.Txs) error {
	for i, account := range t.accounts {
		tx := txs.Of(account)
		value, err := tx.Get("balance")
		if err != nil {
			return err
		}
		balance, err := strconv.Atoi(string(value))
		if err != nil {
			return err
		}
		if err := tx.Put("balance", []byte(strconv.Itoa(balance+t.amounts[i]))); err != nil {
			return err
		}
	}
	return nil
}
