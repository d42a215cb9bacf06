package httpapi

import (
	"net"
	"sync"
)

// maxWaiting is how many requests can wait for locks at the same time. One caller gets half.
const maxWaiting = 20_000

// shares divides a number of places among callers. A caller gets another place while it has
// fewer than are still free. So one caller takes at most half of what the others leave, and
// there is room for the next one.
type shares struct {
	mu    sync.Mutex
	free  int
	taken map[string]int // by user, or by host for callers without one
}

func newShares(places int) *shares { return &shares{free: places, taken: map[string]int{}} }

// enter takes a place, and returns the function that gives it back.
func (s *shares) enter(who caller) (leave func(), ok bool) {
	name := "user " + who.user
	if who.user == "" {
		name, _, _ = net.SplitHostPort(who.address)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.taken[name] >= s.free {
		return nil, false
	}
	s.free--
	s.taken[name]++
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.free++
		s.taken[name]--
		if s.taken[name] == 0 {
			delete(s.taken, name)
		}
	}, true
}
