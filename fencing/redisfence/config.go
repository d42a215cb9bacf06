package redisfence

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/fencelock/fencelock/fencing"
)

// Eval runs a Lua script in Redis, using EVALSHA if the client library can, and returns
// its answer: a []any of strings, []byte, int64, nil and lists.
//
// The library may resend the script if it gets no reply, as go-redis does. A duplicate has no
// effect and gets the same reply as the original.
type Eval func(ctx context.Context, script string, keys []string, args []string) (any, error)

// Config says how to reach Redis, and where it keeps the fences.
type Config struct {
	// Eval is required.
	Eval Eval

	// Prefix is prepended to every key; the default is "fencelock:". It must not contain braces.
	Prefix string

	// Verify is called with each token that would raise a fence; if it returns an error, the token is
	// refused. The client's Check method can be used here. Without Verify, every token is admitted,
	// and one that was never issued locks out all later holders until you call [Fence.Repair].
	Verify func(ctx context.Context, seq fencing.Sequencer) error

	// AssumeNoEviction vouches that the maxmemory-policy is none of the allkeys-… policies, which evict
	// fences. Without it, no fence is raised unless INFO shows the policy, so a user with an ACL needs
	// +info. A policy that INFO does show is checked either way.
	AssumeNoEviction bool
}

const defaultPrefix = "fencelock:"

func (c Config) withDefaults() Config {
	if c.Prefix == "" {
		c.Prefix = defaultPrefix
	}
	return c
}

func (c Config) validate() error {
	if c.Eval == nil {
		return errors.New("no Eval")
	}
	if strings.ContainsAny(c.Prefix, "{}") {
		return fmt.Errorf("prefix %q: braces decide where Redis Cluster keeps a key", c.Prefix)
	}
	return nil
}
