package main

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/fencelock/fencelock/fencing/kv"
)

var errTooOld = errors.New("the request is too old to tell whether it was applied")

var idPattern = regexp.MustCompile(`^(\d{10})-\w{1,64}$`)

func newRequestID() string { return fmt.Sprintf("%d-%s", time.Now().Unix(), rand.Text()) }

// remember adds a request to those that an account has paid, and reports whether it is new.
func remember(account kv.Tx, id string) (isNew bool, err error) {
	match := idPattern.FindStringSubmatch(id)
	if match == nil {
		return false, errors.New("the request's ID is malformed")
	}
	created, _ := strconv.ParseInt(match[1], 10, 64) // the pattern allows only digits
	if created > time.Now().Unix()+60 {
		return false, errors.New("the request's ID is from the future") // it would keep valid ones out
	}

	period := created / 10
	key := fmt.Sprint("requests/", period%60)
	stored, err := account.Get(key) // a period, followed by its IDs
	if err != nil {
		return false, err
	}
	fields := strings.Split(cmp.Or(string(stored), "0"), " ")
	kept, err := strconv.ParseInt(fields[0], 10, 64)

	switch {
	case err != nil:
		return false, err
	case kept > period:
		return false, errTooOld
	case kept < period:
		fields = []string{fmt.Sprint(period)}
	case slices.Contains(fields, id):
		return false, nil
	}
	return true, account.Put(key, []byte(strings.Join(append(fields, id), " ")))
}
