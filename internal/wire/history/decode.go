package history

import (
	"encoding/json"
	"strconv"
	"strings"
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// DecodeEvent decodes a line of JSON as encoding/json would. To answer a query, a member decodes tens of thousands of
// events, so the usual ones need no reflection.
//
// It is not Event's UnmarshalJSON, because a type that embeds Event would inherit that method, and lose its own fields.
func DecodeEvent(text []byte, e *Event) error {
	if plain, ok := decodePlainEvent(string(text)); ok {
		*e = plain
		return nil
	}
	return json.Unmarshal(text, e)
}

// decodePlainEvent decodes an event of a claim or a run as members write it: with its fields in order, and in ASCII without
// escapes. It reports false for any other text.
func decodePlainEvent(text string) (e Event, ok bool) {
	text = strings.TrimSuffix(text, "\n")
	for _, c := range []byte(text) {
		if c < ' ' || c > '~' || c == '\\' {
			return Event{}, false
		}
	}

	// Each of these consumes a field if it comes next. A field that is invalid clears ok.
	ok = strings.HasPrefix(text, `{"time":"`)
	field := func(beginning string) (value string, found bool) {
		rest, found := strings.CutPrefix(text, beginning)
		if found {
			value, text, _ = strings.Cut(rest, `"`)
		}
		return value, found
	}
	word := func(beginning string) string {
		value, _ := field(beginning)
		return value
	}
	flag := func(whole string) (found bool) {
		text, found = strings.CutPrefix(text, whole)
		return found
	}
	number := func(beginning string) int64 {
		digits, found := field(beginning)
		if !found {
			return 0
		}
		n, err := strconv.ParseInt(digits, 10, 64)
		ok = ok && err == nil && digits[0] > '0' // no sign, and no leading zero
		return n
	}
	moment := func(beginning string) (t time.Time) {
		if value, found := field(beginning); found && t.UnmarshalText([]byte(value)) != nil {
			ok = false
		}
		return t
	}

	e.Time = moment(`{"time":"`)
	e.Revision = number(`,"revision":"`)
	e.Kind = Kind(word(`,"kind":"`))
	e.Late = flag(`,"late":true`)
	e.Namespace = word(`,"namespace":"`)
	e.Lock = word(`,"lock":"`)
	e.Mode = keys.Mode(word(`,"mode":"`))
	e.Token = fencing.Token(number(`,"token":"`))
	e.Owner = word(`,"owner":"`)
	e.Acquired = moment(`,"acquired":"`)
	e.AcquiredLate = flag(`,"acquired_late":true`)
	e.Reason = word(`,"reason":"`)
	e.User = word(`,"user":"`)
	e.Tick = moment(`,"tick":"`)
	e.Outcome = keys.Outcome(word(`,"outcome":"`))
	return e, ok && text == "}"
}
