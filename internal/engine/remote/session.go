package remote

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

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/lease"
	"github.com/fencelock/fencelock/internal/engine/queue"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// claimsPerTxn is how many claims are read or deleted at once. etcd allows 128 operations in a transaction.
const claimsPerTxn = 100

// RenewalTimeout is how long [RenewSession] waits for an answer, unless the request timeout is longer. A member with a slow
// disk can need longer than the usual request timeout, and a retry would only start over. It is the default TTL of a session.
const RenewalTimeout = 15 * time.Second

// SessionRef names a remote session, and says who is calling.
type SessionRef struct {
	ID   string // a URL-safe ID returned by [OpenSession], or a hold's name; see [Request.Session]
	User string // the caller, as authenticated by the service; empty if there are no users

	Cluster uint64 // the cluster's ID at the time of OpenSession; other calls ignore it
}

// Lease returns the lease that the ID of an open session names, or 0 if it names none.
func (s SessionRef) Lease() int64 {
	hex, _, _ := strings.Cut(s.ID, ".")
	id, err := strconv.ParseInt(hex, 16, 64)
	if err != nil {
		return 0
	}
	return id
}

// OpenSession opens a session for a user, and returns it with the TTL that was granted. The session's state is stored with the
// locks whose names begin with prefix, so the user needs permission to take those locks. Only the caller renews the session.
func OpenSession(ctx context.Context, c *core.Core, user, prefix string, ttl time.Duration) (SessionRef, time.Duration, error) {
	const op = "open a session"
	if err := cmp.Or(checkSessionPrefix(prefix), checkTTL(ttl)); err != nil {
		return SessionRef{}, 0, err
	}

	granted, err := core.WhileOpen(ctx, c, func(ctx context.Context) (*lease.Ref, error) {
		granted, err := c.GrantLease(ctx, op, ttl)
		if err != nil {
			return nil, err
		}

		s := newSessionKeys(c, sessionsAt(prefix), granted)
		putUser := clientv3.OpPut(s.userKey(), user, clientv3.WithLease(granted.ID))
		if _, err := c.Conn.Write(ctx, op, conn.Txn{Then: []clientv3.Op{s.ifNoSeal(putUser)}}); err != nil {
			c.Revoke(ctx, granted)
			return nil, err
		}
		return granted, nil
	})
	if err != nil {
		return SessionRef{}, 0, err
	}

	id := strconv.FormatInt(int64(granted.ID), 16)
	if prefix != "" {
		id += "." + base64.RawURLEncoding.EncodeToString([]byte(prefix))
	}
	return SessionRef{ID: id, User: user, Cluster: granted.Cluster}, granted.TTL, nil
}

// Renewal is the result of [RenewSession].
type Renewal struct {
	TTL time.Duration

	// Claims lists the session's holders and waiters, and is nil if they could not be read in time. A claim that was
	// granted before the call began and is not listed has ended.
	Claims []ID
}

// RenewSession extends a session and all its claims. It returns ErrLost if the session has ended, or is another user's.
//
// The renewal does not wait for the Raft log. So a member that lags may renew a session whose end it has yet to apply.
func RenewSession(ctx context.Context, c *core.Core, named SessionRef) (Renewal, error) {
	return core.WhileOpen(ctx, c, func(ctx context.Context) (Renewal, error) {
		began := time.Now()
		ctx, cancel := c.Conn.WithTimeoutAtLeast(ctx, RenewalTimeout)
		defer cancel()

		s, err := findSessionLocally(ctx, c, named)
		if errors.Is(err, errNoSession) { // the member may not have applied the session's creation yet
			s, _, err = findSession(ctx, c, named)
		}
		if err != nil {
			return Renewal{}, err
		}

		renewed, err := s.lease.Renew(ctx)
		switch {
		case errors.Is(err, lease.ErrGone):
			return Renewal{}, errNoSession
		case err != nil:
			return Renewal{}, c.Conn.NoEffectError(ctx, "renew the session", err)
		}

		// Listing the claims does wait for the Raft log, and must not hold up the renewal. So a late renewal gets no list.
		ctx, cancel = context.WithTimeout(ctx, min(time.Second, renewed.TTL/10, renewed.TTL/5-time.Since(began)))
		defer cancel()
		return Renewal{TTL: renewed.TTL, Claims: listClaims(ctx, c, named)}, nil
	})
}

// listClaims returns the claims of a session, or nil if it cannot tell.
//
// The leader knows which keys are attached to the lease, but does not ask a quorum. So its answer counts only if it is from
// the term that a quorum has just confirmed, or a later one: a deposed leader would omit new claims. A linearizable read
// then finds which of those keys still exist.
func listClaims(ctx context.Context, c *core.Core, named SessionRef) []ID {
	s, term, err := findSession(ctx, c, named)
	if err != nil {
		return nil
	}

	state, err := s.lease.State(ctx)
	if err != nil || state.GetRaftTerm() < term || len(state.Keys) == 0 { // an open session has at least its seal
		return nil
	}

	var reads []clientv3.Op
	for _, key := range claimKeys(c, state.Keys) {
		if keys.NamesLease(key, int64(s.lease.ID)) { // others can attach their own claims to the lease
			reads = append(reads, clientv3.OpGet(key))
		}
	}

	claims := []ID{}
	for some := range slices.Chunk(reads, claimsPerTxn) {
		resp, err := c.Conn.Read(ctx, "read its claims", conn.Txn{Then: some})
		if err != nil {
			return nil
		}
		for i := range some {
			if kv := queue.First(resp, i); kv != nil {
				claims = append(claims, idOf(c, kv))
			}
		}
	}
	return claims
}

// claimKeys returns the claims among the keys of a lease.
func claimKeys(c *core.Core, attached [][]byte) (claims []string) {
	for _, key := range attached {
		if typ := c.Space.Parse(string(key)).Type; typ == keys.ClaimKey || typ == keys.PermitKey {
			claims = append(claims, string(key))
		}
	}
	return claims
}

// idOf returns the ID of a stored claim.
func idOf(c *core.Core, kv *mvccpb.KeyValue) ID {
	key := c.Space.Parse(string(kv.Key))
	claim := keys.ClaimOf(key.Name, kv)
	id := ID{fencing.Sequencer{Lock: claim.Lock, Token: claim.Token}, claim.Mode}
	if key.Type == keys.PermitKey {
		id.Mode = keys.Permit
	}
	return id
}

// CloseSession releases all of a session's claims and ends the session. It keeps trying for up to the request
// timeout even if ctx ends. It returns ErrLost if the session has ended or belongs to another user. After any
// other error, the session may end at any moment, and must not be used.
func CloseSession(ctx context.Context, c *core.Core, named SessionRef) error {
	return c.WhileOpen(ctx, func(ctx context.Context) error {
		ctx, cancel := c.Conn.WithTimeout(context.WithoutCancel(ctx))
		defer cancel()
		s, _, err := findSession(ctx, c, named)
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
func releaseAll(ctx context.Context, c *core.Core, s sessionKeys) {
	state, err := s.lease.State(ctx)
	if err != nil {
		return
	}

	var deletes []clientv3.Op
	for _, key := range claimKeys(c, state.Keys) {
		deletes = append(deletes, clientv3.OpDelete(key))
	}
	for some := range slices.Chunk(deletes, claimsPerTxn) {
		// sim:reached remote: a session is closed with claims
		if _, err := c.Conn.Write(ctx, "release its locks", conn.Txn{Then: append(some, touchSeal(s.seal))}); err != nil {
			return
		}
	}
}

var errNoSession = fmt.Errorf("%w: the session has ended, or belongs to another user", lease.ErrLost)

// sessionKeys locates the stored state of a session.
type sessionKeys struct {
	lease        *lease.Ref
	sealLocation string // see [keys.SealLocation]
	seal         string
	user         string // the user who must own an open session
}

func newSessionKeys(c *core.Core, sealLocation string, l *lease.Ref) sessionKeys {
	return sessionKeys{lease: l, sealLocation: sealLocation, seal: c.Space.Seal(sealLocation, int64(l.ID))}
}

// sessionName returns the name under which the open sessions of a prefix keep their seals. The seals are not
// in any queue, so a lock may have the same name.
func sessionName(prefix string) string { return prefix + "sessions" }

func checkSessionPrefix(prefix string) error {
	return cmp.Or(fencing.CheckPrefix(prefix), fencing.CheckName(sessionName(prefix)))
}

func sessionsAt(prefix string) string { return keys.SealLocation(sessionName(prefix), false) }

// parseSession parses a session's ID: its lease in hex and, after a dot, its prefix in base64.
func parseSession(c *core.Core, named SessionRef) (sessionKeys, error) {
	hex, encoded, _ := strings.Cut(named.ID, ".")
	id, idErr := strconv.ParseInt(hex, 16, 64)
	prefix, prefixErr := base64.RawURLEncoding.DecodeString(encoded)
	if cmp.Or(idErr, prefixErr, checkSessionPrefix(string(prefix))) != nil {
		return sessionKeys{}, fmt.Errorf("%w: %.60q is not the ID of a session", fencing.ErrInvalidName, named.ID)
	}

	s := newSessionKeys(c, sessionsAt(string(prefix)), lease.Of(c.Conn, c.Clock, id))
	s.user = named.User
	return s, nil
}

// findSession returns a session if it exists and belongs to the caller, and the Raft term in which a quorum confirmed that.
func findSession(ctx context.Context, c *core.Core, named SessionRef) (_ sessionKeys, term uint64, _ error) {
	s, err := parseSession(c, named)
	if err != nil {
		return sessionKeys{}, 0, err
	}

	resp, err := c.Conn.Read(ctx, "read the session", s.ifOpen(clientv3.OpGet(s.userKey())))
	if err != nil {
		return sessionKeys{}, 0, err
	}
	if !resp.Succeeded {
		return sessionKeys{}, 0, errNoSession
	}
	return s, resp.Header.GetRaftTerm(), nil
}

// findSessionLocally is like findSession, but reads from one member without a quorum. That is enough to check who owns the session,
// because its user never changes. The read counts as a renewal, so it does not queue behind the caller's other requests.
func findSessionLocally(ctx context.Context, c *core.Core, named SessionRef) (sessionKeys, error) {
	s, err := parseSession(c, named)
	if err != nil {
		return sessionKeys{}, err
	}

	read := s.ifOpen(clientv3.OpGet(s.userKey(), clientv3.WithSerializable()))
	resp, err := c.Conn.Send(ctx, conn.Policy{Renewal: true}, read)
	if err != nil {
		return sessionKeys{}, c.Conn.NoEffectError(ctx, "read the session", err)
	}
	if !resp.Succeeded {
		return sessionKeys{}, errNoSession
	}
	return s, nil
}

func (s sessionKeys) userKey() string { return s.seal + keys.SealUserSuffix }

// ifOpen returns a transaction that succeeds if the session exists, and belongs to the caller.
func (s sessionKeys) ifOpen(ops ...clientv3.Op) conn.Txn {
	return conn.Txn{If: []clientv3.Cmp{clientv3.Compare(clientv3.Value(s.userKey()), "=", s.user)}, Then: ops}
}

// ifNoSeal opens the session: if there is no seal yet, it applies ops and puts the seal.
func (s sessionKeys) ifNoSeal(ops ...clientv3.Op) clientv3.Op {
	return onlyIf(clientv3.Compare(clientv3.CreateRevision(s.seal), "=", 0), append(ops, s.putSeal())...)
}

func (s sessionKeys) putSeal() clientv3.Op {
	return clientv3.OpPut(s.seal, rand.Text(), clientv3.WithLease(s.lease.ID))
}

// carries reports whether a claim is attached to the session's lease.
func (s sessionKeys) carries(claim storedClaim) bool {
	return s.lease != nil && claim.Lease == int64(s.lease.ID)
}

// touchSeal rewrites a seal if it exists. It does not name the lease, because etcd would then check the
// user's permissions on all keys attached to the lease.
func touchSeal(key string) clientv3.Op {
	exists := clientv3.Compare(clientv3.CreateRevision(key), ">", 0)
	return onlyIf(exists, clientv3.OpPut(key, rand.Text(), clientv3.WithIgnoreLease()))
}
