package keys

import (
	"fmt"
	"strconv"

	"github.com/fencelock/fencelock/fencing"
)

// MaxLimit is the highest limit of a semaphore. Waiters read as many claims as the limit
// allows.
const MaxLimit = 10_000

// ParseLimit parses the value of a semaphore's limit: 1 to [MaxLimit] in decimal, without
// a sign or leading zeros, because clients compare it as bytes. For any other value it
// returns 0, a limit that admits nobody, and an error.
func ParseLimit(value []byte) (int, error) {
	text := string(value)
	limit, err := strconv.Atoi(text)
	if err != nil || limit < 1 || limit > MaxLimit || strconv.Itoa(limit) != text {
		return 0, fmt.Errorf("its limit %s is not a number from 1 to %d: set one with fencelock semaphore --limit", show(text), MaxLimit)
	}
	return limit, nil
}

// ParseLastGranted parses the value of a [Space.LimitSet] that was put at a revision: the token of the last
// claim that held when the limit was changed. It returns 0 if that has not been recorded, or is no number.
func ParseLastGranted(value []byte, revision int64) fencing.Token {
	recorded, _ := strconv.ParseInt(string(value), 10, 64)
	return fencing.Token(min(recorded, revision))
}
