package fencing

import (
	"fmt"
	"strconv"
)

// Token is a fencing token. It rises with every acquisition of a lock, across all clients, and is never issued twice
// for that lock. Tokens of different locks can be equal. Valid tokens are greater than zero; the zero Token means that
// there is none.
//
// A token may exceed 2^53, the largest integer that JSON numbers, Lua and JavaScript
// represent exactly, so pass it as text to anything that is not written in Go.
type Token int64

// String returns the token in decimal, the form that [ParseToken] accepts.
func (t Token) String() string { return strconv.FormatInt(int64(t), 10) }

// Valid reports whether a lock service could have issued t.
func (t Token) Valid() bool { return t > 0 }

// MarshalText returns the token in decimal. In JSON it is a string, which keeps every
// digit.
func (t Token) MarshalText() ([]byte, error) { return []byte(t.String()), nil }

// UnmarshalText parses the decimal form; see [ParseToken] for its errors.
func (t *Token) UnmarshalText(text []byte) error {
	parsed, err := ParseToken(string(text))
	if err != nil {
		return err
	}
	*t = parsed
	return nil
}

// ParseToken parses a token in decimal: digits only, no sign, no leading zero, greater
// than zero. For an empty string the error is [ErrMissing], for any other invalid text
// [ErrMalformed].
func ParseToken(s string) (Token, error) {
	if s == "" {
		return 0, fmt.Errorf("token: %w", ErrMissing)
	}
	n, err := strconv.ParseInt(s, 10, 64)
	if err != nil || n <= 0 || strconv.FormatInt(n, 10) != s {
		return 0, fmt.Errorf("token %s: %w: want a decimal number from 1 to 9223372036854775807", quote(s), ErrMalformed)
	}
	return Token(n), nil
}

// quote quotes at most 40 bytes of untrusted text for an error message.
func quote(s string) string {
	if len(s) > 40 {
		return strconv.QuoteToASCII(s[:40]) + "…"
	}
	return strconv.QuoteToASCII(s)
}
