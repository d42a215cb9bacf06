package keys

// Members write the authenticated user into claims and seals. This file has both ends of that: what a member
// changes, and what a reader may believe. Members overwrite every field that readers trust as a user.

import (
	"bytes"
	"encoding/json"
	"slices"
	"strings"
)

// SealUserSuffix follows the seal of a remote session in the key that says whose session it is.
const SealUserSuffix = "/user"

// Stamp returns the value that a member stores if user puts value under key, with a lease. The user is "" if the cluster has
// no users. Claims and seals then name that user and no other, in any namespace. All other values are returned as they are.
// Stamp is idempotent, and does not write to the memory of value.
//
// A put without a lease is not stamped, and names nobody: the key of a record can read as that of a claim in another
// namespace, and the user's data must never change.
func Stamp(key, value []byte, user string) []byte {
	if name, named, ok := cutSeal(value); ok {
		switch {
		case string(named) == user, !isSeal(string(key)):
			return value
		case user == "":
			return name
		}
		return slices.Concat(name, []byte{'@'}, []byte(user))
	}
	if user == "" && !mayNameUser(value) || !isClaim(string(key)) {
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

// stampClaim makes the user the last field of a claim. Of fields with the same name, the last one counts, however the
// others are spelled. Nothing else changes, so a claim keeps the fields that this release does not know.
func stampClaim(value []byte, user string) []byte {
	var claim struct {
		Mode Mode            `json:"mode"`
		User json.RawMessage `json:"user"`
	}
	if json.Unmarshal(value, &claim) != nil || !claim.Mode.known() || user == "" && claim.User == nil {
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

// mayNameUser reports whether JSON may have a key that encoding/json takes for "user". It spares a cluster without users the
// decoding. Such a key has an escape, or begins with "u" in either case.
func mayNameUser(value []byte) bool {
	return bytes.IndexByte(value, '\\') >= 0 || bytes.Contains(value, []byte(`"u`)) || bytes.Contains(value, []byte(`"U`))
}

// SealValue is the value of a seal: "<name>", or "<name>@<user>" once a member has stamped it.
type SealValue struct {
	Name string // of the transaction that has put it: random ASCII letters and digits
	User string // who has sent that, as in [ClaimValue]; safe to print
}

// ParseSeal parses a key of the type [SealKey] and its value. It returns the zero SealValue for the other keys of
// a seal: the marks of a journal, and the lanes and the user of a remote session.
func ParseSeal(key string, value []byte, lease int64) SealValue {
	name, user, ok := cutSeal(value)
	if !ok || strings.HasSuffix(key, SealUserSuffix) {
		return SealValue{}
	}
	if lease == 0 { // see Stamp
		user = nil
	}
	return SealValue{Name: string(name), User: printable(string(user))}
}

// cutSeal splits the value of a seal. It refuses that of a mark, which is empty, and that of a lane, which has a space.
func cutSeal(value []byte) (name, user []byte, ok bool) {
	name, user, _ = bytes.Cut(value, []byte{'@'})
	for _, c := range name {
		if (c < 'A' || c > 'Z') && (c < 'a' || c > 'z') && (c < '0' || c > '9') {
			return nil, nil, false
		}
	}
	return name, user, len(name) > 0
}
