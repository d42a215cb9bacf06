package client_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/test/netfault"
)

// A client whose endpoints lead to two clusters reports this. It does not take locks
// sometimes in one of them and sometimes in the other.
func TestEndpointsOfTwoClusters(t *testing.T) {
	t.Parallel()
	one, other := oneMember(t), oneMember(t)
	c := connect(t, client.Config{Endpoints: append(one.Endpoints(), other.Endpoints()...)})
	_, err := c.Lock(bounded(t), "orders")
	if !errors.Is(err, client.ErrTwoClusters) || !strings.Contains(err.Error(), "endpoints of only one cluster") {
		t.Errorf("got %v, want ErrTwoClusters and what to do", err)
	}
}

// If the second cluster answers only later, the client loses what it holds.
func TestSecondClusterAppears(t *testing.T) {
	t.Parallel()
	one, other := oneMember(t), netfault.New(t, oneMember(t).Endpoint(0))
	other.Stall()
	c := connect(t, client.Config{Endpoints: []string{one.Endpoint(0), other.Addr()}})
	l := hold(t, c, "orders")
	other.Pass()
	receive(t, l.Done(), "the end of the lock")
	mustBe(t, "the lock", l.Err(), client.ErrLost)
	_, err := c.Inspect(bounded(t), "orders")
	mustBe(t, "a later request", err, client.ErrTwoClusters)
}
