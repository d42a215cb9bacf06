package keys

import (
	"cmp"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/fencelock/fencelock/fencing"
)

const (
	// MaxBreakReason is the maximum length of a break's reason in bytes.
	MaxBreakReason = 512

	// BreakTTL is the TTL of a break record's lease, which nobody renews.
	BreakTTL = time.Hour
)

// BreakValue is the record of a break, in JSON. It is put under [Space.Break] by the transaction
// that deletes the claim.
type BreakValue struct {
	// User is the authenticated user, or "" if the cluster has no users. Members set it in every
	// record that is put, so it cannot be forged. Plain etcd leaves it as the client has sent it.
	User string `json:"user,omitempty"`

	By     string `json:"by,omitempty"`     // what the breaker calls itself, such as "host:pid"; not verified
	Reason string `json:"reason,omitempty"` // for people; may be empty
}

// Encode returns the JSON that is stored under the record's key.
func (v BreakValue) Encode() string {
	text, _ := json.Marshal(v) // cannot fail: all fields are strings
	return string(text)
}

// Who names the breaker: "alice (host:pid)", "host:pid", or "an unnamed client". It quotes a By
// that could pass for more than a name.
func (v BreakValue) Who() string {
	if strings.ContainsFunc(v.By, func(r rune) bool { return r <= ' ' || r > '~' || strings.ContainsRune(`"(),`, r) }) {
		v.By = strconv.Quote(v.By)
	}
	if v.User != "" && v.By != "" {
		return fmt.Sprintf("%s (%s)", v.User, v.By)
	}
	return cmp.Or(v.User, v.By, "an unnamed client")
}

// String describes the break: `broken by user alice (host:pid): "the job hangs"`.
func (v BreakValue) String() string {
	text := "broken by " + v.Who()
	if v.User != "" {
		text = "broken by user " + v.Who()
	} else if v.By != "" {
		text = "broken by client " + v.Who() // so that By cannot pass for a user
	}
	if v.Reason == "" {
		return text + ", who gave no reason"
	}
	return fmt.Sprintf("%s: %q", text, v.Reason)
}

// DecodeBreak parses the record of a break. Its texts are safe to print: each is cut to
// [MaxBreakReason] bytes and "…", and characters that control a terminal are replaced by spaces.
func DecodeBreak(value []byte) (BreakValue, error) {
	var v *BreakValue
	if json.Unmarshal(value, &v) != nil || v == nil {
		return BreakValue{}, fmt.Errorf("the record of a break holds %s: it was written by something other than fencelock",
			show(string(value)))
	}
	return BreakValue{User: printable(v.User), By: printable(v.By), Reason: printable(v.Reason)}, nil
}

// BrokenError says who has broken a claim, and why. It is returned together with an error that says
// what to do, such as [fencing.ErrNotHeld].
type BrokenError struct {
	BreakValue
	Lock  string // or semaphore
	Token fencing.Token
}

// Error names the token, the breaker and the reason.
func (e *BrokenError) Error() string { return fmt.Sprintf("token %v was %v", e.Token, e.BreakValue) }

// Broken returns the [*BrokenError] for a stored record, or nil if record is empty or invalid.
func Broken(lock string, token fencing.Token, record []byte) error {
	v, err := DecodeBreak(record)
	if err != nil {
		return nil
	}
	return &BrokenError{BreakValue: v, Lock: lock, Token: token}
}

// CheckBreakReason reports whether a reason is one line of UTF-8, of at most [MaxBreakReason]
// bytes. It may be empty.
func CheckBreakReason(reason string) error {
	switch {
	case len(reason) > MaxBreakReason:
		return fmt.Errorf("%w: the reason has %d bytes, at most %d are allowed", fencing.ErrMalformed, len(reason), MaxBreakReason)
	case !utf8.ValidString(reason), strings.ContainsFunc(reason, controlsDisplay):
		return fmt.Errorf("%w: the reason must be one line of UTF-8, without control characters", fencing.ErrMalformed)
	}
	return nil
}

func printable(text string) string {
	if len(text) > MaxBreakReason {
		text = strings.ToValidUTF8(text[:MaxBreakReason], "") + "…"
	}
	return strings.Map(func(r rune) rune {
		if controlsDisplay(r) {
			return ' '
		}
		return r
	}, text)
}

// controlsDisplay reports whether r moves the cursor, begins an escape sequence or reorders text.
func controlsDisplay(r rune) bool {
	return unicode.In(r, unicode.Cc, unicode.Zl, unicode.Zp, unicode.Bidi_Control)
}
