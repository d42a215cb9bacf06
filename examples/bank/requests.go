package main

import (
	"cmp"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"

	"github.com/fencelock/fencelock/fencing/kv"
)

var (
	errBadID  = errors.New("a request's ID must be a UUID of version 7, from a clock that is not ahead")
	errTooOld = errors.New("the request is too old to tell whether it was applied")
)

const keptRequests = 100

// remember adds a request to the account's latest ones, and reports whether it is new.
func remember(account kv.Tx, id uuid.UUID) (isNew bool, err error) {
	// A random ID, or one from the future, might never be dropped, and would crowd out the valid ones.
	if id.Version() != 7 || time.Until(time.Unix(id.Time().UnixTime())) > time.Minute {
		return false, errBadID
	}

	stored, err := account.Get("requests")
	if err != nil {
		return false, err
	}
	ids := strings.Fields(cmp.Or(string(stored), "0")) // "0" sorts before every ID

	i, found := slices.BinarySearch(ids, id.String())
	if found {
		return false, nil
	}
	if i == 0 { // it may be one of those that were dropped
		return false, errTooOld
	}

	ids = slices.Insert(ids, i, id.String())
	ids = ids[max(0, len(ids)-keptRequests):]
	return true, account.Put("requests", []byte(strings.Join(ids, " ")))
}
