// Holders deposits money in the protected table accounts (id, balance), until its standard input ends. The upgrade test
// builds it with the libraries of each version.
//
//	holders DIALECT DRIVER DSN PROCESS
//
// PROCESS is 0 or 1, and keeps the tokens and new accounts of two processes apart. Each write is reported on a line, as
// "deposited ID AMOUNT" if it was acknowledged, "uncertain ID AMOUNT" if it may have happened, and else "failed ID AMOUNT ERROR".
package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	_ "github.com/go-sql-driver/mysql"
	_ "github.com/jackc/pgx/v5/stdlib"
	_ "modernc.org/sqlite"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/sqlfence"
)

const (
	workers    = 3           // in each process
	allWorkers = 2 * workers // in both
)

type worker struct {
	number  int
	dialect sqlfence.Dialect
	fence   *sqlfence.Fence
	db      *sql.DB
}

func main() {
	dialect := sqlfence.Dialect(os.Args[1])
	fence, errFence := sqlfence.New(sqlfence.Config{Dialect: dialect})
	db, errOpen := sql.Open(os.Args[2], os.Args[3])
	process, errProcess := strconv.Atoi(os.Args[4])
	if err := errors.Join(errFence, errOpen, errProcess); err != nil {
		log.Fatal(err)
	}
	db.SetMaxIdleConns(2 * workers) // connections outlast the migration, with whatever they have cached

	running, stop := context.WithCancel(context.Background())
	var group sync.WaitGroup
	for i := range workers {
		w := worker{process*workers + i, dialect, fence, db}
		group.Go(func() {
			for id := 100 + w.number; running.Err() == nil; id += allWorkers {
				w.deposit(1, func() {}) // all workers overtake each other at this account
				w.raceInsert(id)
				w.deposit(id, func() {})
				w.forgetFence()
			}
		})
	}
	_, _ = io.Copy(io.Discard, os.Stdin)
	stop()
	group.Wait()
}

// deposit takes a new token, reads the balance in one transaction, and writes it back in another.
func (w worker) deposit(id int, meanwhile func()) {
	seq := fencing.Sequencer{Lock: fmt.Sprint("accounts/", id), Token: fencing.Token(time.Now().UnixMicro()*allWorkers + int64(w.number))}
	ctx := fencing.NewContext(context.Background(), seq)

	balance := 0
	err := w.fence.Do(ctx, w.db, seq.Lock, func(tx *sql.Tx) error {
		return tx.QueryRow(fmt.Sprint("SELECT balance FROM accounts WHERE id = ", id)).Scan(&balance) // ErrNoRows rolls back
	})
	meanwhile()
	if err != nil && !errors.Is(err, sql.ErrNoRows) {
		report(id, 0, err)
		return
	}

	onConflict := "ON CONFLICT (id) DO UPDATE SET"
	if w.dialect == sqlfence.MySQL {
		onConflict = "ON DUPLICATE KEY UPDATE"
	}
	report(id, 1, w.fence.Do(ctx, w.db, seq.Lock, func(tx *sql.Tx) error {
		_, err := tx.Exec(fmt.Sprintf("INSERT INTO accounts VALUES (%d, %d) %s balance = %[2]d", id, balance+1, onConflict))
		return err
	}))
}

// raceInsert opens an account without its lock, after a holder has found it missing: before that holder writes, or at the same time.
func (w worker) raceInsert(id int) {
	var inserter sync.WaitGroup
	w.deposit(id, func() {
		inserter.Go(func() {
			_, err := w.db.Exec(fmt.Sprintf("INSERT INTO accounts VALUES (%d, 100)", id))
			report(id, 100, err)
		})
		if rand.N(2) == 0 {
			inserter.Wait()
		}
	})
	inserter.Wait()
}

// forgetFence empties the first account without its lock. If that is ever admitted, deposits are missing in the end.
func (w worker) forgetFence() {
	_, _ = w.db.Exec("UPDATE accounts SET balance = 0 WHERE id = 1")
}

func report(id, amount int, err error) {
	switch {
	case err == nil:
		fmt.Println("deposited", id, amount)
	case errors.Is(err, fencing.ErrUncertain):
		fmt.Println("uncertain", id, amount)
	default:
		fmt.Println("failed", id, amount, strings.ReplaceAll(err.Error(), "\n", " "))
	}
}
