package keys

// Members write the authenticated user into claims and seals. This file has both sides of that: what a member
// changes, and what a reader may trust. Members overwrite every field that readers trust to name a user.

import (
	"bytes"
	"encoding/json"
	"slices"
	"strings"
)

// SealUserSuffix is appended to a remote session's seal to form the key that names the session's user.
const SealUserSuffix = "/user"

// Stamp returns the value that a member stores when user puts value under key, with a lease. The user
// is "" if the cluster has no users. Stamped claims and seals name that user and no other, in any
// namespace. All other values are returned unchanged. Stamp is idempotent, and does not modify value.
//
// A put without a lease is not stamped, and names no user. That is because a record's key can parse
// as a claim's key in another namespace, and the user's data must never be changed.
func Stamp(key, value []byte, user string) []byte {
	if txnID, stampedUser, ok := cutSeal(value); ok {
		switch {
		case string(stampedUser) == user, !isSeal(string(key)):
			return value
		case user == "":
			return txnID
		}
		return slices.Concat(txnID, []byte{'@'}, []byte(user))
	}

	if (user == "" && !mayNameUser(value)) || !isClaim(string(key)) {
		return value
	}
	return stampClaim(value, user)
}

// Stamped reports whether [Stamp] may change the values of a key.
func Stamped(key string) bool { return isClaim(key) || isSeal(key) }

func isClaim(key string) bool {
	for parsed := range ParseAny(key) {
		if parsed.Type == ClaimKey || parsed.Type == PermitKey {
			return true
		}
	}
	return false
}

func isSeal(key string) bool {
	for parsed := range ParseAny(key) {
		if parsed.Type == SealKey {
			return !strings.HasSuffix(key, SealUserSuffix)
		}
	}
	return false
}

// stampClaim appends the user as the last field of a claim. When a field is repeated, the last one wins, however
// the others are spelled. Nothing else changes, so a claim keeps any fields that this release does not know.
func stampClaim(value []byte, user string) []byte {
	if !needsStamp(value, user) {
		return value
	}

	quoted, _ := json.Marshal(user) // cannot fail for a string
	body := value[:bytes.LastIndexByte(value, '}')]
	field := []byte(`,"user":`)
	if rest, ok := bytes.CutSuffix(body, quoted); ok && bytes.HasSuffix(rest, field) {
		return value
	}
	return slices.Concat(body, field, quoted, []byte{'}'})
}

// needsStamp reports whether a value is a claim that must get a user, or lose the one that it names.
func needsStamp(value []byte, user string) bool {
	if plain, ok := decodePlainClaim(string(value)); ok && user != "" { // much faster than encoding/json
		return isStored(plain.Mode)
	}

	var claim struct {
		Mode Mode            `json:"mode"`
		User json.RawMessage `json:"user"`
	}
	return json.Unmarshal(value, &claim) == nil && isStored(claim.Mode) && (user != "" || claim.User != nil)
}

// mayNameUser reports whether the JSON may have a key that encoding/json would match to "user". Such a key
// contains an escape, or begins with "u" or "U". This check lets a cluster without users skip decoding.
func mayNameUser(value []byte) bool {
	return bytes.IndexByte(value, '\\') >= 0 || bytes.Contains(value, []byte(`"u`)) || bytes.Contains(value, []byte(`"U`))
}

// SealValue is the value of a seal: "<txnID>", or "<txnID>@<user>" once a member has stamped it.
type SealValue struct {
	TxnID string // identifies the transaction that put the seal; random ASCII letters and digits
	User  string // who sent that transaction, as in [ClaimValue]; safe to print
}

// ParseSeal parses a key of the type [SealKey] and its value. It returns the zero SealValue for the other keys under a
// seal's prefix: the marks that show which writes of a transaction took their Else branch, and the user and the
// deduplication slots of a remote session. The exception is a slot whose request has been released, which has the form
// of a seal so that it names the user who released it.
func ParseSeal(key string, value []byte, lease int64) SealValue {
	txnID, user, ok := cutSeal(value)
	if !ok || strings.HasSuffix(key, SealUserSuffix) {
		return SealValue{}
	}
	if lease == 0 { // see Stamp
		user = nil
	}
	return SealValue{TxnID: string(txnID), User: printable(string(user))}
}

// cutSeal splits the value of a seal. It rejects the value of a mark (which is empty) and of a slot in use (which contains a space).
func cutSeal(value []byte) (txnID, user []byte, ok bool) {
	txnID, user, _ = bytes.Cut(value, []byte{'@'})
	for _, c := range txnID {
		if (c < 'A' || c > 'Z') && (c < 'a' || c > 'z') && (c < '0' || c > '9') {
			return nil, nil, false
		}
	}
	return txnID, user, len(txnID) > 0
}
