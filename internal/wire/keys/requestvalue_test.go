package keys

import (
	"bytes"
	"crypto/sha256"
	"math/rand/v2"
	"strings"
	"testing"
	"time"
)

// This is a stored format: every later version must read this value.
const storedRequest = "86400 47DEQpj8HBSa+/TImW+5JCeuQeRkm5NMpJWZG3hSuFU not enough money"

func TestRequestValueFormat(t *testing.T) {
	v := RequestValue{Remember: 24 * time.Hour, Digest: sha256.Sum256(nil), Result: []byte("not enough money")}
	if got := v.Encode(); got != storedRequest {
		t.Errorf("got %q, want %q", got, storedRequest)
	}
}

func TestRequestValueRoundTrip(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	times := []time.Duration{time.Second, time.Hour, MaxRemember}
	for range 1000 {
		want := RequestValue{Remember: times[random.IntN(len(times))]}
		for range random.IntN(5) {
			want.Result = append(want.Result, " \x00\xffa\n"[random.IntN(5)])
		}
		want.Digest = sha256.Sum256(want.Result)

		got, err := ParseRequest([]byte(want.Encode()))
		if err != nil || got.Remember != want.Remember || got.Digest != want.Digest || !bytes.Equal(got.Result, want.Result) {
			t.Fatalf("got %v, %v, want %v", got, err, want)
		}
	}
}

func TestParseRequestRefusesOtherValues(t *testing.T) {
	with := func(old, changed string) string { return strings.Replace(storedRequest, old, changed, 1) }
	for _, value := range []string{
		"", "1", with(" not enough money", ""),
		with("86400", "0"), with("86400", "-1"), with("86400", "1d"), with("86400", "9223372037"),
		with("47DE", ""), with("47DE", "47DE47DE"), with("47DE", "47D!"),
	} {
		if got, err := ParseRequest([]byte(value)); err == nil {
			t.Errorf("%q: got %v, want an error", value, got)
		}
	}
}

func TestRequestKeyBelongsToItsLock(t *testing.T) {
	space, _ := NewSpace("")
	for _, id := range []string{"a", "/@/writer", "x/@seal/1", "x/@broken/1", "\xff\x00"} {
		want := Key{Space: space, Type: RequestKey, Name: "accounts/42"}
		if got := space.Parse(space.Request("accounts/42", id)); got != want {
			t.Errorf("%q: got %v, want %v", id, got, want)
		}
	}
	if got := space.Parse(space.Requests("accounts/42")); got.Type != UnknownKey {
		t.Errorf("an empty ID: got %v, want an unknown key", got)
	}
}
