package fencing

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
)

// BrokenError says who has taken a lock away from its holder, and why. Find it with errors.As. It comes
// with the error that says what to do: client.ErrLost for a session's lock or a waiter, [ErrNotHeld] for a hold,
// and [ErrStale] or ErrNotHeld from fencelock's own store. Other fences know nothing of breaks.
//
// It is absent if the break is more than an hour old, if the store was full, or if the session was
// lost before the holder noticed the break. The cause of a lock's context also lacks it if the cluster
// is slow, because the holder has to stop first; Unlock then looks again.
type BrokenError struct {
	Lock  string // or semaphore
	Token Token

	User   string // the authenticated user, or "" if the cluster has no users; a plain etcd does not verify it
	By     string // what the breaker calls itself, such as "host:pid"; not verified
	Reason string // for people; may be empty
}

// Who names the breaker: "alice (host:pid)", "host:pid", or "an unnamed client". It quotes a By
// that could pass for more than a name.
func (e *BrokenError) Who() string {
	by := e.By
	if strings.ContainsFunc(by, func(r rune) bool { return r <= ' ' || r > '~' || strings.ContainsRune(`"(),`, r) }) {
		by = strconv.Quote(by)
	}
	if e.User != "" && by != "" {
		return fmt.Sprintf("%s (%s)", e.User, by)
	}
	return cmp.Or(e.User, by, "an unnamed client")
}

// Error names the token, the breaker and the reason: `token 7 was broken by user alice (host:pid): "the job hangs"`.
func (e *BrokenError) Error() string {
	who := e.Who()
	if e.User != "" {
		who = "user " + who
	} else if e.By != "" {
		who = "client " + who // so that By cannot pass for a user
	}
	if e.Reason == "" {
		return fmt.Sprintf("token %v was broken by %s, who gave no reason", e.Token, who)
	}
	return fmt.Sprintf("token %v was broken by %s: %q", e.Token, who, e.Reason)
}
