package remote

// A detached session is one lease for many holds. It belongs to no process: all its state is in etcd, so
// any client can serve its next call. It has these keys, all attached to its lease:
//
//	<seal>                  put with each release, which tells watchers that the claim was not broken
//	<seal>/user             who has opened the session; put once
//	<seal>/<lane>           the highest request number that was used in this lane, and the key of its claim
//	<queue>/<lease>-<lane>  a claim, with the number of its request
//
// There is no journal to put its writes in order. Instead, the caller numbers its requests, and request n
// uses lane n mod 128. The rules:
//
//  1. A number is used once. The transaction that puts the claim of n requires that its lane is below n, and
//     raises it to n. A cancellation raises it, too. Lanes never fall, so a duplicate that arrives after a
//     release or a cancellation creates nothing, and the state does not grow with the number of requests.
//     The price: a request that has been overtaken in its lane is refused, and needs a new number.
//  2. A failed compare proves nothing. The transaction also reads the claim of n, and only that decides
//     what happens next. A claim that exists is continued, however far its lane has moved on.
//  3. Only the caller gives up a claim that waits, since any call may be a duplicate of one that is still
//     running. The exception is a try, whose claim is tentative. Of two duplicates, one may find the lock
//     taken and the other, a moment later, free. So the first deletes the claim, the second rewrites it as
//     final, and both compare its mod revision. A claim put into an empty queue needs neither.
//  4. Every call that names the session compares its user. etcd's rights alone would admit all users of a
//     prefix. The same read fails once the user's rights are withdrawn.
//  5. Only CloseSession revokes the lease, and only RenewSession renews it.
//
// An uncontended acquisition is one transaction. So is a release by number, while the lane still names its claim.
//
// Claims reuse their keys, because etcd's index keeps deleted keys until a compaction, and each read of the
// queue walks them. If an earlier request of the lane is still in the queue, the key gets the suffix -<n>.

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/conn"
	"github.com/fencelock/fencelock/internal/core"
	"github.com/fencelock/fencelock/internal/keys"
	"github.com/fencelock/fencelock/internal/lease"
)

// deletesPerTxn is how many claims CloseSession deletes at once. etcd allows 128 operations in a transaction.
const deletesPerTxn = 100

// Session identifies a session that belongs to no process, and says who is calling. Holds that are acquired in
// it (see [Request.Session]) share its lease, so one renewal extends them all. It is meant for services that
// take locks for others, as the HTTP API does. A program that takes its own locks uses a [Session].
type Session struct {
	ID   string // as returned by [OpenSession]; needs no escaping in a URL
	User string // the caller, as the service has authenticated it; empty if there are no users

	Cluster uint64 // the [ClusterID] at the time of OpenSession; other calls ignore it
}

// OpenSession opens a session for a user, and returns it with the TTL that was granted. Its state is stored with
// the locks whose names begin with prefix, so the user needs the right to take those. Nobody renews it but the caller.
func OpenSession(ctx context.Context, c *core.Core, user, prefix string, ttl time.Duration) (Session, time.Duration, error) {
	const op = "open a session"
	if err := cmp.Or(checkSessionPrefix(prefix), checkTTL(ttl)); err != nil {
		return Session{}, 0, err
	}
	granted, err := core.WhileOpen(ctx, c, func(ctx context.Context) (*lease.Lease, error) {
		granted, err := c.GrantLease(ctx, op, ttl)
		if err != nil {
			return nil, err
		}
		s := newDetachedSession(c, user, prefix, granted)
		putUser := clientv3.OpPut(s.userKey(), user, clientv3.WithLease(granted.ID))
		if _, err := c.Conn.Write(ctx, op, conn.Txn{Then: []clientv3.Op{once(s.seal, granted, putUser)}}); err != nil {
			c.Revoke(ctx, granted)
			return nil, err
		}
		return granted, nil
	})
	if err != nil {
		return Session{}, 0, err
	}
	id := strconv.FormatInt(int64(granted.ID), 16)
	if prefix != "" {
		id += "." + base64.RawURLEncoding.EncodeToString([]byte(prefix))
	}
	return Session{ID: id, User: user, Cluster: granted.Cluster}, granted.TTL, nil
}

// RenewSession extends a session and all its holds, and returns its TTL. It returns ErrLost if the session has
// ended, or is another user's.
func RenewSession(ctx context.Context, c *core.Core, d Session) (time.Duration, error) {
	return core.WhileOpen(ctx, c, func(ctx context.Context) (time.Duration, error) {
		ctx, cancel := c.Conn.WithTimeout(ctx)
		defer cancel()
		s, err := findDetached(ctx, c, d)
		if err != nil {
			return 0, err
		}
		renewed, err := s.lease.Renew(ctx)
		switch {
		case errors.Is(err, lease.ErrGone):
			return 0, errNoSession
		case err != nil:
			return 0, c.Conn.ReadError(ctx, "renew the session", err)
		}
		return renewed.TTL, nil
	})
}

// CloseSession releases all holds of a session, and ends it. It goes on for the request timeout even if ctx ends.
// It returns ErrLost if the session has ended, or is another user's. After any other error, the session may
// end at any moment, and must not be used.
func CloseSession(ctx context.Context, c *core.Core, d Session) error {
	return c.WhileOpen(ctx, func(ctx context.Context) error {
		ctx, cancel := c.Conn.WithTimeout(context.WithoutCancel(ctx))
		defer cancel()
		s, err := findDetached(ctx, c, d)
		if err != nil {
			return err
		}
		releaseAll(ctx, c, s)
		if err := s.lease.Revoke(ctx); err != nil {
			return c.Conn.WriteError(ctx, "end the session", err)
		}
		return nil
	})
}

// releaseAll deletes the claims of a session that is about to end, so that watchers see them released. If that
// fails, they end with the lease, and count as lost.
func releaseAll(ctx context.Context, c *core.Core, s detachedSession) {
	state, err := s.lease.State(ctx)
	if err != nil {
		return
	}
	var deletes []clientv3.Op
	for _, key := range state.Keys {
		if typ := c.Space.Parse(string(key)).Type; typ == keys.ClaimKey || typ == keys.PermitKey {
			deletes = append(deletes, clientv3.OpDelete(string(key)))
		}
	}
	for some := range slices.Chunk(deletes, deletesPerTxn) {
		if _, err := c.Conn.Write(ctx, "release its locks", conn.Txn{Then: append(some, touchSeal(s.seal))}); err != nil {
			return
		}
	}
}

var errNoSession = fmt.Errorf("%w: the session has ended, or belongs to another user", client.ErrLost)

// detachedSession says where the state of a detached session is, and whose it has to be.
type detachedSession struct {
	lease  *lease.Lease
	user   string
	sealAt string // see [keys.SealAt]
	seal   string
}

// sessionName returns the name under which the detached sessions of a prefix keep their seals. They are in no
// queue, so a lock may have the same name.
func sessionName(prefix string) string { return prefix + "sessions" }

func checkSessionPrefix(prefix string) error {
	return cmp.Or(keys.CheckPrefix(prefix), keys.CheckName(sessionName(prefix)))
}

func newDetachedSession(c *core.Core, user, prefix string, l *lease.Lease) detachedSession {
	at := keys.SealAt(sessionName(prefix), false)
	return detachedSession{lease: l, user: user, sealAt: at, seal: c.Space.Seal(at, int64(l.ID))}
}

// parseDetached parses a session's ID: its lease in hex and, after a dot, its prefix in base64.
func parseDetached(c *core.Core, d Session) (detachedSession, error) {
	hex, encoded, _ := strings.Cut(d.ID, ".")
	id, idErr := strconv.ParseInt(hex, 16, 64)
	prefix, prefixErr := base64.RawURLEncoding.DecodeString(encoded)
	if cmp.Or(idErr, prefixErr, checkSessionPrefix(string(prefix))) != nil {
		return detachedSession{}, fmt.Errorf("%w: %.60q is not the ID of a session", fencing.ErrInvalidName, d.ID)
	}
	return newDetachedSession(c, d.User, string(prefix), lease.Of(c.Conn, c.Clock, id)), nil
}

// findDetached returns a session if it exists, and belongs to the caller.
func findDetached(ctx context.Context, c *core.Core, d Session) (detachedSession, error) {
	s, err := parseDetached(c, d)
	if err != nil {
		return detachedSession{}, err
	}
	resp, err := c.Conn.Read(ctx, "read the session", s.txn(clientv3.OpGet(s.userKey())))
	if err == nil && !resp.Succeeded {
		err = errNoSession
	}
	return s, err
}

func (s detachedSession) userKey() string { return s.seal + "/user" }

// txn returns a transaction that succeeds if the session exists, and belongs to the caller.
func (s detachedSession) txn(ops ...clientv3.Op) conn.Txn {
	return conn.Txn{If: []clientv3.Cmp{clientv3.Compare(clientv3.Value(s.userKey()), "=", s.user)}, Then: ops}
}

// touchSeal rewrites a seal if it exists. It does not name the lease, for which etcd would check the user's rights
// on all keys that are attached to it.
func touchSeal(key string) clientv3.Op {
	exists := clientv3.Compare(clientv3.CreateRevision(key), ">", 0)
	return onlyIf(exists, clientv3.OpPut(key, rand.Text(), clientv3.WithIgnoreLease()))
}
