package bootstrap

import (
	"context"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
)

// MembersPath is where a running etcd lists its members, on the peer port.
const MembersPath = "/members"

// quotaHeader is the header in which a running member adds its quota to that list, in bytes. Older releases omit it.
const quotaHeader = "Fencelock-Quota"

// onceTimeout limits a round of queries that is not repeated. etcd waits as long for the list of members.
const onceTimeout = 10 * time.Second

// WithQuota adds a running member's quota to the responses of members, which is etcd's handler for [MembersPath].
// A member that joins with the list of peers has no credentials for the client port, where it could ask for the status.
func WithQuota(quota int64, members http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set(quotaHeader, strconv.FormatInt(quota, 10))
		members.ServeHTTP(w, r)
	})
}

// ExpectedError is the form in which [Run] returns [ErrExpected].
type ExpectedError struct {
	Quotas []int64 // of the running members that have answered, in bytes; 0 if one does not report it
}

func (*ExpectedError) Error() string { return ErrExpected.Error() }
func (*ExpectedError) Unwrap() error { return ErrExpected }

// Quotas asks the given members once, and returns what [ExpectedError.Quotas] would contain. It fails if none is running.
func Quotas(ctx context.Context, members []string, tls transport.TLSInfo) ([]int64, error) {
	ask, err := newAsker(tls, Answer{Peers: members})
	if err != nil {
		return nil, err
	}

	quotas := quotasOf(ask.round(ctx, onceTimeout))
	if len(quotas) == 0 {
		return nil, fmt.Errorf("no member of the existing cluster answers at %s", strings.Join(members, ", "))
	}
	return quotas, nil
}

func quotasOf(heard map[string]Heard) (quotas []int64) {
	for _, h := range heard {
		if h.Cluster != "" {
			quotas = append(quotas, h.Quota)
		}
	}
	return quotas
}
