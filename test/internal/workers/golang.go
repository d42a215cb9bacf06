package workers

import (
	"bufio"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/sqlfence"
)

// goWorker carries out the commands that the package comment describes.
type goWorker struct {
	config client.Config
	client *client.Client // created by the first lock command, so that a refused login becomes that command's answer

	lock   *client.Lock
	leave  chan struct{}   // ends the block
	result chan error      // receives the block's result
	block  context.Context // ends with the block

	fence *sqlfence.Fence
	db    *sql.DB
	tx    *sql.Tx
}

// RunGo is the worker of the Go client. It returns at the end of its input.
func RunGo(args []string, requestTimeout time.Duration) error {
	env, err := client.ConfigFromEnv()
	if err != nil {
		return err
	}
	config := client.Config{
		TLSFiles:       env.TLSFiles,
		JWTFile:        env.JWTFile,
		Username:       env.Username,
		Password:       env.Password,
		Endpoints:      strings.Split(args[0], ","),
		TTL:            seconds(args[1]),
		RequestTimeout: requestTimeout,
		Logger:         slog.Default(),
	}

	fence, err := sqlfence.New(sqlfence.Config{Dialect: sqlfence.PostgreSQL})
	if err != nil {
		return err
	}

	w := &goWorker{config: config, fence: fence}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words := strings.Fields(lines.Text())
		text, err := w.run(words[0], words[1:])
		if err != nil {
			text = strings.ReplaceAll(err.Error(), "\n", " ")
		}
		fmt.Println(outcomeOf(err), text)
	}

	if w.client == nil {
		return nil
	}
	return w.client.Close()
}

func (w *goWorker) run(command string, args []string) (string, error) {
	ctx := context.Background()
	switch command {
	case "lock":
		return w.enter(args[0], seconds(args[1]))
	case "unlock":
		close(w.leave)
		return "", <-w.result
	case "get":
		record, err := w.lock.KV().Get(ctx, args[0])
		return string(record.Value), err
	case "put":
		_, err := w.lock.KV().Put(ctx, args[0], []byte(args[1]))
		return "", err
	case "check":
		return "", w.lock.Err()
	case "await-end":
		<-w.lock.Done()
		return "", nil
	case "connect":
		db, err := sql.Open("pgx", args[0])
		w.db = db
		return "", err
	case "begin":
		return "", w.begin()
	case "execute":
		_, err := w.tx.Exec(strings.Join(args, " "))
		return "", err
	case "rollback":
		return "", w.tx.Rollback()
	case "transact":
		return "", w.fence.Do(w.block, w.db, w.lock.Sequencer().Lock, func(tx *sql.Tx) error {
			_, err := tx.Exec(strings.Join(args, " "))
			return err
		})
	}
	return "", fmt.Errorf("unknown command %q", command)
}

func (w *goWorker) begin() (err error) {
	w.tx, err = w.db.BeginTx(w.block, nil)
	if err != nil {
		return err
	}
	return w.fence.Advance(w.block, w.tx, w.lock.Sequencer().Lock)
}

// enter starts a block, and returns when it runs or has failed.
func (w *goWorker) enter(name string, wait time.Duration) (sequencer string, err error) {
	if w.client == nil {
		if w.client, err = client.New(w.config); err != nil {
			return "", err
		}
	}

	entered := make(chan *client.Lock)
	leave := make(chan struct{})
	result := make(chan error)
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), wait)
		defer cancel()
		result <- w.client.Do(ctx, name, func(block context.Context, l *client.Lock) error {
			w.block = block
			entered <- l
			<-leave
			return nil
		})
	}()

	select {
	case w.lock = <-entered:
		w.leave = leave
		w.result = result
		return w.lock.Sequencer().String(), nil
	case err := <-result:
		return "", err
	}
}

func outcomeOf(err error) Outcome {
	switch {
	case err == nil:
		return OK
	case errors.Is(err, client.ErrUncertain):
		return Uncertain
	case errors.Is(err, client.ErrLost), errors.Is(err, client.ErrStale), errors.Is(err, client.ErrNotHeld):
		return Lost
	case errors.Is(err, fencing.ErrFenceLost):
		return Gone
	case errors.Is(err, client.ErrLocked):
		return Locked
	case errors.Is(err, client.ErrUnavailable):
		return Unavailable
	}
	return Failed
}

// seconds parses a number that the caller has formatted.
func seconds(text string) time.Duration {
	d, _ := time.ParseDuration(text + "s")
	return d
}
