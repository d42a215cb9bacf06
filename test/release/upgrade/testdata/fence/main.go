// Fence performs one operation on data behind a fence. The upgrade test builds it with the libraries of each version.
//
//	fence KIND PLACE NAME install
//	fence KIND PLACE NAME read|write|delete TOKEN
//
// PLACE is a database's address or a file's path, and the data is guarded by the lock "accounts/NAME". A write takes the
// data from standard input. The program prints the outcome: "ok", "missing", "stale", "stale below TOKEN", or the data, quoted.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log"
	"os"

	"github.com/fencelock/fencelock/fencing"
)

// fenced is one piece of data behind a fence. Read returns fs.ErrNotExist if there is none.
type fenced interface {
	Read(ctx context.Context, seq fencing.Sequencer) ([]byte, error)
	Write(ctx context.Context, seq fencing.Sequencer, data []byte) error
	Delete(ctx context.Context, seq fencing.Sequencer) error
}

const prefix = "accounts/"

func main() {
	outcome, err := run(context.Background(), os.Args[1], os.Args[2], os.Args[3], os.Args[4], os.Args[5:])
	if stale, ok := errors.AsType[*fencing.StaleError](err); ok {
		outcome = "stale below " + stale.Highest.String()
	} else if errors.Is(err, fencing.ErrStale) {
		outcome = "stale"
	} else if err != nil {
		log.Fatal(err)
	}
	fmt.Println(outcome)
}

func run(ctx context.Context, kind, place, name, operation string, args []string) (outcome string, err error) {
	data, err := open(kind, place, name)
	if err != nil {
		return "", err
	}
	if operation == "install" {
		return "ok", data.(*row).install(ctx)
	}

	seq, err := fencing.ParseSequencer(prefix + name + "#" + args[0])
	if err != nil {
		return "", err
	}
	ctx = fencing.NewContext(ctx, seq)

	switch operation {
	case "read":
		value, err := data.Read(ctx, seq)
		if errors.Is(err, fs.ErrNotExist) {
			return "missing", nil
		}
		return fmt.Sprintf("%q", value), err
	case "write":
		value, err := io.ReadAll(os.Stdin)
		if err != nil {
			return "", err
		}
		return "ok", data.Write(ctx, seq, value)
	case "delete":
		return "ok", data.Delete(ctx, seq)
	}
	return "", fmt.Errorf("unknown operation %q", operation)
}
