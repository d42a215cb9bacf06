package lookup

import (
	"context"
	"errors"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/fencelock/fencelock/internal/test/nameserver"
	"github.com/fencelock/fencelock/internal/test/require"
)

const (
	name   = "member.test"
	first  = "127.0.0.1"
	second = "127.0.0.2"
)

// wantDialed checks which address a dial of the name chooses. It opens no connection.
func wantDialed(t *testing.T, c *Cache, want string) {
	t.Helper()
	got := "none"
	dialer := &net.Dialer{Control: func(_, address string, _ syscall.RawConn) error {
		got = strings.TrimSuffix(address, ":1")
		return errors.ErrUnsupported
	}}
	if _, err := c.Dial(t.Context(), dialer, name+":1"); got != want {
		t.Fatalf("got a dial of %s (%v), want one of %s", got, err, want)
	}
}

func TestLastKnownAddressServesOnlyIfTheLookupFails(t *testing.T) {
	names := nameserver.Start(t)
	c := NewCache(t.Context(), time.Minute)
	wantDialed(t, c, "none")

	for _, address := range []string{first, second, first} {
		names.Set(name, address)
		wantDialed(t, c, address)

		names.SetMode(nameserver.Fail)
		wantDialed(t, c, address)

		names.SetMode(nameserver.Answer)
		names.Set(name)
		wantDialed(t, c, address)
	}
}

func TestLateLookupServesTheNextDial(t *testing.T) {
	names := nameserver.Start(t)
	names.Set(name, first)
	c := NewCache(t.Context(), 10*time.Millisecond)
	wantDialed(t, c, first)

	for _, move := range [][2]string{{first, second}, {second, first}} {
		names.SetMode(nameserver.Hang)
		names.Set(name, move[1])
		wantDialed(t, c, move[0])

		late := c.start(name)
		names.SetMode(nameserver.Answer)
		<-late.done
		names.SetMode(nameserver.Hang)
		wantDialed(t, c, move[1])
	}
}

func TestHungLookupOfAnUnknownNameTimesOut(t *testing.T) {
	nameserver.Start(t).SetMode(nameserver.Hang)
	c := NewCache(t.Context(), time.Minute)

	_, err := c.Dial(t.Context(), &net.Dialer{Timeout: 10 * time.Millisecond}, name+":1")
	if failure, ok := errors.AsType[*net.DNSError](err); !ok || !failure.IsTimeout {
		t.Errorf("got %v, want the timeout of a lookup", err)
	}
}

func TestDialGetsPastAnAddressThatFails(t *testing.T) {
	listener := require.Must(new(net.ListenConfig).Listen(t.Context(), "tcp", first+":0"))(t)
	defer listener.Close()
	_, port, _ := net.SplitHostPort(listener.Addr().String())
	addresses := []net.IPAddr{{IP: net.ParseIP(second)}, {IP: net.ParseIP(first)}}

	for _, silent := range []bool{false, true} {
		dialer := &net.Dialer{ControlContext: func(ctx context.Context, _, address string, _ syscall.RawConn) error {
			if strings.HasPrefix(address, first) {
				return nil
			}
			if silent {
				<-ctx.Done()
			}
			return errors.ErrUnsupported
		}}
		require.NoError(t, require.Must(dialAny(t.Context(), dialer, addresses, port))(t).Close())
	}
}
