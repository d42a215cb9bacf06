package client_test

import (
	"strings"
	"testing"

	"github.com/fencelock/fencelock/client"
)

func TestRequestsThatMakeNoSense(t *testing.T) {
	t.Parallel()
	c := connect(t, client.Config{Endpoints: []string{"127.0.0.1:1"}}) // no request may be needed
	one, two := []string{"a"}, []string{"a", "b"}
	for want, req := range map[string]client.Request{
		"set Request.Names":    {},
		"unknown mode":         {Names: one, Mode: "read"},
		"unknown purpose":      {Names: one, Purpose: "backup"},
		"only exclusive locks": {Names: two, Mode: client.Shared},
		"a lock has no limit":  {Names: one, Limit: 3},
		"limit 0":              {Names: one, Mode: client.Permit},
	} {
		if _, err := c.Acquire(bounded(t), req); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: got %v, want an error with %q", req, err, want)
		}
	}
}

// A claim has the purpose that its request states. A value alone does not make a lock an election.
func TestClaimsSayWhatTheyAreFor(t *testing.T) {
	t.Parallel()
	c, ctx := member(t, oneMember(t), "a"), bounded(t)
	for name, purpose := range map[string]client.Purpose{"leader": client.PurposeElection, "ordinary": ""} {
		l := must(c.Acquire(ctx, client.Request{Names: []string{name}, Purpose: purpose, Value: []byte("v")}))(t)
		holders := must(c.Holders(ctx, name))(t)
		if len(holders) != 1 || holders[0].Purpose != purpose || holders[0].Key != l.Claims()[0].Key {
			t.Errorf("%s: got the holders %+v, want %+v with the purpose %q", name, holders, l.Claims(), purpose)
		}
	}
}
