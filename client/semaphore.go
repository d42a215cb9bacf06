package client

import (
	"context"
	"fmt"

	"github.com/fencelock/fencelock/internal/wire/keys"
)

// MaxLimit is the highest limit of a semaphore. Waiters read as many claims as the limit
// allows.
const MaxLimit = keys.MaxLimit

// Semaphore lets a limited number of claims hold at once. They do not exclude each other,
// so they have no fencing tokens.
type Semaphore struct {
	locker locker
	name   string
	limit  int
}

// Permit is a permit of a semaphore that is held. It has no token and no records. In all other respects, it is like a [Lock].
type Permit struct{ *holder }

// Name returns the name of the semaphore.
func (p *Permit) Name() string { return p.ticket.entries[0].Lock }

// Semaphore returns the semaphore with this name and a limit of 1 to [MaxLimit] permits. It sends no request.
// All its users must pass the same limit: another one is accepted only while nobody holds or waits for a permit.
func (l locker) Semaphore(name string, limit int) *Semaphore {
	return &Semaphore{locker: l, name: name, limit: limit}
}

// Acquire waits for a permit until ctx ends. Permits are granted first come, first
// served. The errors are those of [Client.Lock], and [ErrWrongLimit] if the
// semaphore is in use with a different limit. Unlock gives the permit back.
func (s *Semaphore) Acquire(ctx context.Context) (*Permit, error) {
	return s.AcquireWith(ctx, Options{})
}

// TryAcquire takes a permit if one is free. The errors are those of [Client.TryLock].
func (s *Semaphore) TryAcquire(ctx context.Context) (*Permit, error) {
	return s.AcquireWith(ctx, Options{Try: true})
}

// AcquireWith is [Semaphore.Acquire] with options.
func (s *Semaphore) AcquireWith(ctx context.Context, opts Options) (*Permit, error) {
	if s.limit < 1 || s.limit > MaxLimit {
		return nil, fmt.Errorf("semaphore %q: %w %d: want 1 to %d", s.name, ErrWrongLimit, s.limit, MaxLimit)
	}
	req := opts.request(keys.Permit, s.name)
	req.limit = s.limit
	h, err := s.locker.acquire(ctx, req)
	if err != nil {
		return nil, err
	}
	return &Permit{h}, nil
}
