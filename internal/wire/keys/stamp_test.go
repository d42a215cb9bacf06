package keys_test

import (
	"bytes"
	"slices"
	"testing"
	"time"

	"github.com/fencelock/fencelock/internal/wire/keys"
)

const (
	someClaim = "fencelock/lock/orders/42/@/694d9b5a3c1f0e07-1"
	someSeal  = "fencelock/lock/orders/42/@seal/694d9b5a3c1f0e07/0"
)

func TestStamp(t *testing.T) {
	const same = "as it was"
	for _, c := range []struct{ key, value, user, want string }{
		{someClaim, `{"mode":"shared","new":1}`, "ann", `{"mode":"shared","new":1,"user":"ann"}`},
		{"a/semaphore/s/@/1-1", `{"mode": "exclusive"}` + "\n", `"x"`, `{"mode": "exclusive","user":"\"x\""}`},
		{someClaim, `{"mode":"shared","user":"root"}`, "", `{"mode":"shared","user":"root","user":""}`},
		{someClaim, `{"owner":"a\\b","mode":"shared","labels":{"user":"root"}}`, "", same},
		{someSeal, "NAME", "ann@example.org", "NAME@ann@example.org"},
		{someSeal, "NAME@root", "ann", "NAME@ann"},
		{someSeal, "NAME@root", "", "NAME"},

		// These are not claims of fencelock, or not seals.
		{someClaim, "", "ann", same},
		{someClaim, "leader1", "ann", same},
		{someClaim, `{"address":"a","user":"root"}`, "ann", same},
		{"other/key", `{"mode":"shared"}`, "ann", same},
		{someSeal + "/1", "", "ann", same},
		{someSeal, "0000000000000080 " + someClaim, "ann", same},
		{someSeal + keys.SealUserSuffix, "ann", "ann", same},
	} {
		if c.want == same {
			c.want = c.value
		}
		if got := keys.Stamp([]byte(c.key), []byte(c.value), c.user); string(got) != c.want {
			t.Errorf("%q puts %s = %s: got %s, want %s", c.user, c.key, c.value, got, c.want)
		}
	}
}

// After any value has been stamped, readers see either the user who put it or no user. Nothing else that they read changes.
func FuzzStamp(f *testing.F) {
	for _, seed := range []string{
		`{"user":"root"}`, `{"mode":"other","user":"root"}`, `{"MODE":"shared","USER":"root"}`, `{"mode":"shared","uſer":"root"}`,
		`{"mode":"shared","\u0075ser":"root"}`, `{"mode":"shared","user":"ann","User":"root"}`,
		`{"mode":"shared","user":"root","user":null}`,
		`{"mode":"shared","user":"root","labels":{"a":"","user":"ann"}}`, `{"mode":"shared","user":"root","x\"user":"ann"}`,
		`{"mode":"shared","user":"root"} `, `{"mode":"shared","user":"root","mode":null}`, "N@root", "N@ann@root", "@root", "N N@root",
	} {
		f.Add([]byte(seed))
	}

	f.Fuzz(func(t *testing.T, value []byte) {
		for _, user := range []string{"", "ann"} {
			stamp := func(key string) []byte {
				buffer := slices.Concat(value, make([]byte, 64))
				before := slices.Clone(buffer)
				stored := keys.Stamp([]byte(key), buffer[:len(value)], user)
				if again := keys.Stamp([]byte(key), stored, user); !bytes.Equal(again, stored) {
					t.Errorf("got %q and then %q, want the same", stored, again)
				}
				if !bytes.Equal(buffer, before) {
					t.Errorf("the request's buffer has become %q", buffer)
				}
				return stored
			}

			claim, sent := keys.DecodeClaim(stamp(someClaim)), keys.DecodeClaim(value)
			seal := keys.ParseSeal(someSeal, stamp(someSeal), 1)
			if (claim.User != "" && claim.User != user) || (seal.User != "" && seal.User != user) {
				t.Errorf("%q has put it, but the claim names %q and the seal %q", user, claim.User, seal.User)
			}

			sent.User = claim.User
			if claim.Encode() != sent.Encode() || seal.TxnID != keys.ParseSeal(someSeal, value, 1).TxnID {
				t.Errorf("got %+v and %+v, want only the user to change", claim, seal)
			}
		}
	})
}

// BenchmarkStamp stamps what a session puts for a claim.
func BenchmarkStamp(b *testing.B) {
	claimKey, sealKey, seal := []byte(someClaim), []byte(someSeal), []byte("ABCDEFGHIJKLMNOPQRSTUVWXYZ")
	claim := []byte(keys.ClaimValue{
		Claimant: keys.Claimant{Owner: "ci-runner-7:4242"},
		Mode:     keys.Exclusive,
		Since:    time.Now(),
		Seal:     "lock/orders/42",
	}.Encode())

	for _, user := range []string{"", "ann"} {
		b.Run("user="+user, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				keys.Stamp(sealKey, seal, user)
				keys.Stamp(claimKey, claim, user)
			}
		})
	}
}
