package keys

import (
	"fmt"
	"strconv"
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
		return 0, fmt.Errorf("its limit %s is not a number from 1 to %d", show(text), MaxLimit)
	}
	return limit, nil
}
