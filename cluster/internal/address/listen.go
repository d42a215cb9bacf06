package address

import (
	"errors"
	"fmt"
	"net"
	"net/url"
	"syscall"
)

// ExplainBusy adds advice to err if it says that a port is in use. flag is the flag that sets that port.
func ExplainBusy(err error, flag string) error {
	if errors.Is(err, syscall.EADDRINUSE) {
		return fmt.Errorf("%w; another process is listening there: stop it, or choose another port with %s", err, flag)
	}
	return err
}

// A Reservation keeps other processes from listening on some ports. It accepts no connections. The zero value has no ports.
type Reservation struct{ listeners []net.Listener }

// Add reserves the ports in urls. If one is in use, the error names flag.
func (r *Reservation) Add(urls []url.URL, flag string) error {
	for _, u := range urls {
		l, err := net.Listen("tcp", u.Host)
		if err != nil {
			return ExplainBusy(err, flag)
		}
		r.listeners = append(r.listeners, l)
	}
	return nil
}

// Release frees the ports.
func (r *Reservation) Release() {
	for _, l := range r.listeners {
		_ = l.Close()
	}
}
