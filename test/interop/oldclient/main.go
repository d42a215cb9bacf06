// Oldclient reads one command per line and answers each with one line. The upgrade test
// builds it against the last release, so it may use only that release's API.
//
//	oldclient ENDPOINT
//	lock NAME       take a lock, print its sequencer
//	add             add one to the record that the lock guards, as its holder
//	serve SEQ       add one to it as a service that was handed the sequencer
//	unlock          release the lock
//	list PREFIX     list the locks that have claims
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
)

func main() {
	c, err := client.New(client.Config{Endpoints: os.Args[1:]})
	if err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	ctx, held := context.Background(), (*client.Lock)(nil)
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		command, arg, _ := strings.Cut(lines.Text(), " ")
		answer, err := "", errors.New("what is "+command+"?")
		switch command {
		case "lock":
			if held, err = c.Lock(ctx, arg); err == nil {
				answer = held.Sequencer().String()
			}
		case "add":
			err = add(ctx, held.KV())
		case "serve":
			var seq fencing.Sequencer
			var records *kv.KV
			if seq, err = fencing.ParseSequencer(arg); err == nil {
				records, err = c.KV(seq)
			}
			if err == nil {
				err = add(ctx, records)
			}
		case "unlock":
			err = held.Unlock(ctx)
		case "list":
			for info, failed := range c.Locks(ctx, arg) {
				answer, err = answer+info.Name+" ", failed
			}
		}
		if err != nil {
			answer = "error: " + strings.ReplaceAll(err.Error(), "\n", "; ")
		}
		fmt.Println(answer)
	}
}

// add increments the record.
func add(ctx context.Context, records *kv.KV) error {
	old, err := records.Get(ctx, "n")
	if err != nil {
		return err
	}
	n, _ := strconv.Atoi(string(old.Value))
	_, err = records.Put(ctx, "n", []byte(strconv.Itoa(n+1)))
	return err
}
