package keys

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/fencelock/fencelock/fencing"
)

// FenceValue is the value of a fence's key: the highest admitted token as 16 lowercase
// hex digits, sometimes followed by one more byte:
//
//	hex(t)    the exclusive holder of token t has written
//	hex(t)~   t is refused, too: after a break, a restore, or an Update without a claim
//
// Fence values compare as bytes: hex(t) < hex(t)~ < hex(t+1).
type FenceValue string

const (
	closedMark = "~"
	hexDigits  = 16
)

// FenceValueOf returns the value that the exclusive holder of token t puts.
func FenceValueOf(t fencing.Token) FenceValue { return FenceValue(fmt.Sprintf("%016x", int64(t))) }

// Closed returns the value that refuses token t and everything below it.
func Closed(t fencing.Token) FenceValue { return FenceValueOf(t) + closedMark }

// ParseFence parses a fence's value. It returns an error for a value that this protocol never writes.
// A holder's Put neither reads nor compares the value, so it simply overwrites a fence that cannot be parsed.
func ParseFence(value string) (FenceValue, error) {
	digits := strings.TrimSuffix(value, closedMark)
	n, err := strconv.ParseInt(digits, 16, 64)
	if err != nil || n <= 0 || len(digits) != hexDigits || string(FenceValueOf(fencing.Token(n))) != digits {
		return "", fmt.Errorf("fence holds %s, which is not a fence value: it was written by something other than fencelock", show(value))
	}
	return FenceValue(value), nil
}

// Token returns the token in v, which must have been created by this package.
func (v FenceValue) Token() fencing.Token {
	if len(v) < hexDigits {
		return 0
	}
	n, _ := strconv.ParseInt(string(v[:hexDigits]), 16, 64)
	return fencing.Token(n)
}

// IsClosed reports whether v refuses its own token, too.
func (v FenceValue) IsClosed() bool { return strings.HasSuffix(string(v), closedMark) }

// ParseRefused parses the value of [Space.Refused]: a token in decimal.
func ParseRefused(value []byte) (fencing.Token, error) {
	token, err := fencing.ParseToken(string(value))
	if err != nil {
		return 0, fmt.Errorf("the refused token %s is not valid: it was written by something other than fencelock", show(string(value)))
	}
	return token, nil
}
