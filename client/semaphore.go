package client

import (
	"context"
	"fmt"

	"github.com/fencelock/fencelock/internal/wire/keys"
)

// Semaphore allows a limited number of holders at once. The holders do not exclude each other, so they get no
// fencing tokens.
type Semaphore struct {
	locker  locker
	name    string
	permits int
}

// Permit is a held permit of a semaphore. It has no token and no records, but otherwise behaves like a [Lock].
type Permit struct{ *heldLock }

// Name returns the name of the semaphore.
func (p *Permit) Name() string { return p.acquisition.claim.Lock }

// Semaphore returns the named semaphore, which has 1 to 10,000 permits. It sends no request. All users of a
// semaphore must pass the same number; a different one is accepted only while there are no holders or waiters.
// A caller that has to wait reads up to one key per permit.
func (l locker) Semaphore(name string, permits int) *Semaphore {
	return &Semaphore{locker: l, name: name, permits: permits}
}

// Acquire waits for a permit until ctx ends or, with [Options.Try], takes one only if it is free. Permits are granted
// first come, first served, and Unlock gives one back. The errors are those of [Client.Acquire], and [ErrWrongPermits]
// if the semaphore is in use with a different number of permits.
func (s *Semaphore) Acquire(ctx context.Context, opts Options) (*Permit, error) {
	if s.permits < 1 || s.permits > keys.MaxPermits {
		return nil, fmt.Errorf("semaphore %q: %w %d: want 1 to %d", s.name, ErrWrongPermits, s.permits, keys.MaxPermits)
	}

	req := opts.request(keys.Permit, s.name)
	req.permits = s.permits
	h, err := s.locker.acquire(ctx, req)
	if err != nil {
		return nil, err
	}
	return &Permit{h}, nil
}
