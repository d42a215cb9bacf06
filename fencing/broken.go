package fencing

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
)

// BrokenError reports who took a lock away from its holder, and why. Find it with errors.As. It accompanies the error
// that tells the caller what to do: client.ErrLost for a holder or waiter in package client, [ErrNotHeld] for a lock
// from package client/hold, and [ErrStale] or ErrNotHeld from the fenced key-value store. Other fences do not know
// about breaks.
//
// There is no BrokenError if the break is more than an hour old, if the store was full, or if the session was lost
// before the holder noticed the break. If the cluster is slow, the client cancels the lock's context without waiting to
// learn who broke the lock. The context's cause then has no BrokenError, and Unlock looks it up again.
type BrokenError struct {
	Lock  string // the name of the lock or semaphore
	Token Token

	User   string // the authenticated user, or "" if the cluster has no users; a plain etcd does not verify it
	By     string // the breaker's self-reported name, such as "host:pid"; not verified
	Reason string // human-readable; may be empty
}

// Who names the breaker: "alice (host:pid)", "host:pid", or "an unnamed client". By is quoted if it
// could be mistaken for more than a name.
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
		who = "client " + who // keep By from being mistaken for a user
	}

	if e.Reason == "" {
		return fmt.Sprintf("token %v was broken by %s, who gave no reason", e.Token, who)
	}
	return fmt.Sprintf("token %v was broken by %s: %q", e.Token, who, e.Reason)
}
