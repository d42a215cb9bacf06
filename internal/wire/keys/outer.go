package keys

import (
	"slices"
	"strconv"
	"strings"
)

// OuterSessions are the leases of the sessions that a claim's owner runs inside, outermost first. Each of several nested
// "fencelock lock" commands has a session of its own, so nothing else shows that the outer ones wait when the inner one does.
// Like a [Purpose], the list is not verified, and grants no rights.
type OuterSessions []int64

// OuterSessionsLabel is the label in which a claim states its outer sessions.
const OuterSessionsLabel = "fencelock/inside"

// maxOuterSessions bounds what one claim can add to the search for deadlocks.
const maxOuterSessions = 16

// OuterSessionsIn returns the outer sessions stated in a claim's labels.
func OuterSessionsIn(labels map[string]string) OuterSessions {
	return ParseOuterSessions(labels[OuterSessionsLabel])
}

// ParseOuterSessions is the inverse of [OuterSessions.String]. It skips whatever is not a lease.
func ParseOuterSessions(text string) (s OuterSessions) {
	for field := range strings.FieldsFuncSeq(text, func(r rune) bool { return r == ',' }) {
		if lease, err := strconv.ParseInt(field, 16, 64); err == nil {
			s = s.With(lease)
		}
	}
	return s
}

// With returns the list with another lease at its end, unless that is 0 or the list is full.
func (s OuterSessions) With(lease int64) OuterSessions {
	if lease == 0 || len(s) == maxOuterSessions {
		return s
	}
	return append(slices.Clip(s), lease)
}

// String returns the leases in hexadecimal, separated by commas.
func (s OuterSessions) String() string {
	fields := make([]string, len(s))
	for i, lease := range s {
		fields[i] = strconv.FormatInt(lease, 16)
	}
	return strings.Join(fields, ",")
}

// Labels returns the labels of a claim with these outer sessions.
func (s OuterSessions) Labels() map[string]string {
	if len(s) == 0 {
		return nil
	}
	return map[string]string{OuterSessionsLabel: s.String()}
}
