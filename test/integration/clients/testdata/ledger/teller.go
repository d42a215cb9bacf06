// Go's teller. ledger_teller_test.go describes its commands.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing/kv"
)

var input = bufio.NewReader(os.Stdin)

func main() {
	cfg := must(client.ConfigFromEnv())
	cfg.Endpoints = strings.Split(os.Args[1], ",")
	cfg.TTL = must(time.ParseDuration(os.Args[2] + "s"))
	c := must(client.New(cfg))

	command := strings.Fields(must(input.ReadString('\n')))
	for {
		command = answer(outcomeOf(hold(c, command[1:])))
	}
}

func hold(c *client.Client, names []string) error {
	waiting, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	locks, err := c.AcquireAll(waiting, names, client.Options{})
	if err != nil {
		return err
	}

	return locks.Do(context.Background(), func(ctx context.Context, locks client.LockSet) error {
		for command := answer("ok"); command[0] != "unlock"; {
			transfer := commit
			if command[0] == "put" {
				transfer = putTwice
			}

			switch err := transfer(ctx, locks, command[1], command[2], must(strconv.Atoi(command[3]))); {
			case err == nil:
				command = answer("ok")
			case errors.Is(err, client.ErrUncertain):
				command = answer("undecided")
			case status.Code(err) == codes.FailedPrecondition: // from the test's proxy
				command = answer("refused")
			default:
				return err
			}
		}
		return nil
	})
}

func commit(ctx context.Context, locks client.LockSet, source, target string, amount int) error {
	return locks.Update(ctx, func(_ context.Context, txs kv.Txs) error {
		from, to := txs.Of(source), txs.Of(target)
		fromBalance, err := from.Get("balance")
		if err != nil {
			return err
		}
		debited := add(fromBalance, -amount)

		toBalance, err := to.Get("balance")
		if err != nil {
			return err
		}
		credited := add(toBalance, amount)

		return errors.Join(from.Put("balance", debited), from.Put(fmt.Sprint("sent/", amount), []byte(target)), to.Put("balance", credited))
	})
}

func putTwice(ctx context.Context, locks client.LockSet, source, target string, amount int) error {
	from, to := records(locks, source), records(locks, target)
	fromBalance, err := from.Get(ctx, "balance")
	if err != nil {
		return err
	}
	debited := add(fromBalance.Value, -amount)

	toBalance, err := to.Get(ctx, "balance")
	if err != nil {
		return err
	}
	credited := add(toBalance.Value, amount)

	if _, err := from.Put(ctx, "balance", debited); err != nil {
		return err
	}
	_, err = to.Put(ctx, "balance", credited)
	return err
}

func records(locks client.LockSet, name string) kv.KV {
	return locks[slices.IndexFunc(locks, func(l *client.Lock) bool { return l.Name() == name })].KV()
}

// add reports a balance that has been read, and returns the new one.
func add(balance []byte, amount int) []byte {
	answer("read " + string(balance))
	return []byte(strconv.Itoa(must(strconv.Atoi(string(balance))) + amount))
}

// answer answers the last line, and returns the words of the next.
func answer(text string) []string {
	fmt.Println(text)
	return strings.Fields(must(input.ReadString('\n')))
}

func outcomeOf(err error) string {
	switch {
	case err == nil:
		return "ok"
	case errors.Is(err, client.ErrUncertain):
		return "uncertain"
	case errors.Is(err, client.ErrLost), errors.Is(err, client.ErrStale), errors.Is(err, client.ErrNotHeld):
		return "lost"
	case errors.Is(err, client.ErrLocked), errors.Is(err, client.ErrUnavailable):
		return "unavailable"
	default:
		return "failed " + err.Error()
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
