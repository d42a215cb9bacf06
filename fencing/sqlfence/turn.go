package sqlfence

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"sync"

	"github.com/fencelock/fencelock/fencing"
)

// turns lets only one goroutine at a time wait in the database for the fence of one
// holder. Otherwise each of them would take up a connection, and above READ COMMITTED
// PostgreSQL would refuse all of them whenever one gets through.
type turns struct {
	taken sync.Map // from turn to a chan struct{} that is closed when it is free again
	conns sync.Map // the single connections that a Do is using
}

type turn struct {
	db  DB
	seq fencing.Sequencer
}

// take waits for the turns of all seqs, which are sorted by guard.
func (t *turns) take(ctx context.Context, db DB, seqs []fencing.Sequencer) (give func(), err error) {
	if !reflect.ValueOf(db).Comparable() {
		return func() {}, nil
	}
	free := make(chan struct{})
	mine := 0
	give = func() {
		for _, seq := range seqs[:mine] {
			t.taken.Delete(turn{db, seq})
		}
		close(free)
	}
	for mine < len(seqs) {
		other, busy := t.taken.LoadOrStore(turn{db, seqs[mine]}, free)
		if !busy {
			mine++
			continue
		}
		select {
		case <-other.(chan struct{}):
		case <-ctx.Done():
			err := fmt.Errorf("wait for the fence of %q: %w", seqs[mine].Lock, ended(ctx))
			give()
			return nil, err
		}
	}
	return give, nil
}

// reserve keeps other calls of Do off a single connection. database/sql lets two
// transactions overlap there, and the rollback of one would discard the other's writes.
func (t *turns) reserve(db DB) (release func(), err error) {
	if _, single := db.(connection); !single || !reflect.ValueOf(db).Comparable() {
		return func() {}, nil
	}
	if _, busy := t.conns.LoadOrStore(db, nil); busy {
		return nil, errors.New("another Do is using this connection: pass the *sql.DB instead")
	}
	return func() { t.conns.Delete(db) }, nil
}
