// Go's payer. ledger_payer_test.go describes its commands.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing/kv"
)

var input = bufio.NewScanner(os.Stdin)

func main() {
	cfg := must(client.ConfigFromEnv())
	cfg.Endpoints = strings.Split(os.Args[1], ",")
	cfg.TTL = must(time.ParseDuration(os.Args[2] + "s"))
	c := must(client.New(cfg))

	for input.Scan() {
		if words := strings.Fields(input.Text()); words[0] != "continue" {
			fmt.Println(pay(c, words[0], words[1], words[2], words[3], must(strconv.Atoi(words[4])), words[5]))
		}
	}
}

func pay(c *client.Client, method, id, source, target string, amount int, call string) string {
	runs := 0
	transfer := func(_ context.Context, txs kv.Txs) ([]byte, error) {
		from, to := txs.Of(source), txs.Of(target)
		fromBalance, fromErr := from.Get("balance")
		toBalance, toErr := to.Get("balance")
		if err := errors.Join(fromErr, toErr); err != nil {
			return nil, err
		}
		runs++
		if runs == 1 {
			fmt.Println("read")
			input.Scan()
		}

		debited := must(strconv.Atoi(string(fromBalance))) - amount
		credited := must(strconv.Atoi(string(toBalance))) + amount
		if debited < 0 {
			return []byte("declined-" + call), nil
		}
		result := []byte("paid-" + call)
		return result, errors.Join(
			from.Put("balance", fmt.Append(nil, debited)), from.Put("paid/"+id, result), to.Put("balance", fmt.Append(nil, credited)))
	}

	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	names := []string{source, target}

	var outcome kv.Outcome
	var err error
	if method == "once" {
		request := kv.Request{ID: id, Lock: source, Input: fmt.Appendf(nil, "%s %d", target, amount), Remember: time.Hour}
		outcome, err = c.UpdateOnce(ctx, names, request, transfer)
	} else {
		err = c.UpdateAll(ctx, names, func(ctx context.Context, txs kv.Txs) (err error) {
			outcome.Result, err = transfer(ctx, txs)
			return err
		})
	}

	switch {
	case err == nil && outcome.Repeat:
		return fmt.Sprintf("repeat %s %d", outcome.Result, runs)
	case err == nil:
		return fmt.Sprintf("ok %s %d", outcome.Result, runs)
	case errors.Is(err, kv.ErrIDReused):
		return "reused"
	case errors.Is(err, client.ErrUncertain):
		return "uncertain"
	case status.Code(err) == codes.FailedPrecondition: // from the test's proxy
		return "refused"
	case errors.Is(err, client.ErrLost), errors.Is(err, client.ErrStale), errors.Is(err, client.ErrNotHeld):
		return "lost"
	case errors.Is(err, client.ErrLocked), errors.Is(err, client.ErrUnavailable), errors.Is(err, context.DeadlineExceeded):
		return "unavailable"
	default:
		return fmt.Sprintf("failed %q", err)
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
