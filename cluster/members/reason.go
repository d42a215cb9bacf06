package members

import (
	"errors"
	"fmt"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

// reason returns what a refused change has to wait for. If passing is false, waiting does
// not help.
func (c *Change) reason(list List, err error) (reason string, passing bool) {
	switch {
	case errors.Is(err, rpctypes.ErrTooManyLearners):
		return "its turn: etcd allows one learner at a time, and already has " + learners(list) + "; if that one never starts, remove it (member remove)", true
	case errors.Is(err, rpctypes.ErrUnhealthy):
		return fmt.Sprintf("the members (%s) to be connected to each other for 5 s; if one of them is down, start it, or replace it (member replace)", names(list.Voters())), true
	case errors.Is(err, rpctypes.ErrMemberNotEnoughStarted):
		return "newly added members to start: " + names(idle(list)), true
	case errors.Is(err, rpctypes.ErrMemberLearnerNotReady):
		return "the learner to run and catch up with the leader", true
	case errors.Is(err, rpctypes.ErrPeerURLExist), errors.Is(err, rpctypes.ErrMemberExist),
		errors.Is(err, rpctypes.ErrMemberNotLearner), errors.Is(err, rpctypes.ErrMemberNotFound):
		return "the member list to reflect the change", true
	case outcome.Transient(err):
		return "an answer from " + c.endpoints(), true
	}
	return "", false
}

func learners(list List) string {
	var found []Member
	for _, m := range list.Members {
		if m.Learner {
			found = append(found, m)
		}
	}
	if len(found) == 0 {
		return "another" // it is gone by now
	}
	return names(found)
}

// idle returns the members that have never run.
func idle(list List) []Member {
	var found []Member
	for _, m := range list.Members {
		if m.Name == "" {
			found = append(found, m)
		}
	}
	return found
}

// Refusal adds advice to the error of a change that was permanently refused.
func Refusal(err error) error {
	for _, rights := range []error{rpctypes.ErrPermissionDenied, rpctypes.ErrUserEmpty, rpctypes.ErrAuthFailed, rpctypes.ErrInvalidAuthToken} {
		if errors.Is(err, rights) {
			return fmt.Errorf("%w; only users with the role root can list and change members: pass --user, and the password in FENCELOCK_CLIENT_PASSWORD, or a client certificate in root's name", err)
		}
	}
	return err
}
