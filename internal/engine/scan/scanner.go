// Package scan reads large ranges of keys from etcd, page by page.
package scan

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/internal/wire/keys"
	"github.com/fencelock/fencelock/internal/wire/outgoing"
)

const (
	// The number of keys in a page.
	minPage   = 4 // this many values fit into what a member reads for one request, whatever their size
	firstPage = 16
	maxPage   = 1024

	pageBytes    = 1 << 20 // the target size of a page
	maxPageBytes = 4 << 20 // the limit on the size of a page of more than minPage keys

	largeWindow = 4 * maxPage // a number of keys; narrowing a smaller window would cost more in requests than it saves in counting
	maxWindow   = 1536        // the maximum length of a window's prefix in bytes; longer than any key that fencelock writes
)

// Getter sends a Get, with whatever time limit and retries the caller wants. It must make a unary call on the etcd client
// of a conn.Conn, or the page is limited only by what a member reads for any request.
type Getter func(context.Context, clientv3.Op) (*clientv3.GetResponse, error)

// Scanner reads all of etcd's keys with a prefix, page by page and at one revision, in linear time
// and with little memory. It passes no fence: it is for programs that look at a whole store.
//
// A limit alone is not enough. To answer a request, etcd counts all keys in its range regardless of the
// limit, so reading to the end of the range each time is quadratic. A scan therefore asks only for a window:
// the keys that share a longer prefix with the last key read. When a window is exhausted, the scan drops the
// last byte of that prefix. When a window turns out to be large, the scan narrows it to the prefix that the
// page's keys share. A key is thus counted a bounded number of times for each byte of its name.
//
// etcd cannot limit the size of a page in bytes either. Pages start small, and grow only while the values are
// small. If large values follow anyway, the page fails with the limit of [outgoing.WithReadLimit], and the scan
// asks for a smaller one.
type Scanner struct {
	Prefix   string // must not be empty, unless Within is set
	From     string // the lowest key to read, which must begin with Prefix; empty means all keys
	Revision int64  // 0 means the current revision, which Keys stores here before it yields a key
	KeysOnly bool   // leave out values and leases

	// Window is the length of the window's prefix, which Keys stores here before it yields a key. A scan that continues
	// from that key can start with it. If it is 0, the scan starts with all of From, which costs a request for each byte too many.
	Window int

	// Within, if not nil, lists the only ranges under the prefix to read, in order. etcd refuses a request
	// unless the user may read its whole range.
	Within []keys.Range
}

// Keys yields the keys in order. If a request fails, it yields the error and stops.
func (s *Scanner) Keys(ctx context.Context, get Getter) iter.Seq2[*mvccpb.KeyValue, error] {
	return func(yield func(*mvccpb.KeyValue, error) bool) {
		from, window := s.Prefix, s.Prefix
		if s.From != "" && strings.HasPrefix(s.From, s.Prefix) {
			from, window = s.From, s.From[:min(len(s.From), max(cmp.Or(s.Window, maxWindow), len(s.Prefix)))]
		}
		parts := s.Within
		if parts == nil {
			parts = []keys.Range{{From: s.Prefix, To: clientv3.GetPrefixRangeEnd(s.Prefix)}}
		}

		limit := firstPage
		for len(parts) > 0 && len(window) >= len(s.Prefix) {
			// The next range to read is where the current part and the window overlap.
			from = max(from, parts[0].From)
			end := parts[0].To
			if from >= end {
				parts = parts[1:]
				continue
			}
			if window != "" {
				end = min(end, clientv3.GetPrefixRangeEnd(window))
			}
			if from >= end {
				window = window[:len(window)-1]
				continue
			}

			page, err := s.page(ctx, get, from, end, limit)
			if errors.Is(err, rpctypes.ErrRequestTooLarge) && limit > minPage {
				limit = max(minPage, limit/4)
				continue
			}
			if err != nil {
				yield(nil, err)
				return
			}

			if page.More && page.Count > largeWindow {
				first, last := string(page.Kvs[0].Key), string(page.Kvs[len(page.Kvs)-1].Key)
				window = last[:max(len(window), min(sharedBytes(first, last), maxWindow))]
			}
			s.Window = max(len(window), 1)

			size := 0
			for _, found := range page.Kvs {
				size += len(found.Key) + len(found.Value)
				if !yield(found, nil) {
					return
				}
			}
			if !page.More {
				from = end
				continue
			}

			// Continue after this page, with a page size that suits what it contained.
			from = string(page.Kvs[len(page.Kvs)-1].Key) + "\x00"
			limit = max(minPage, min(pageBytes/(size/len(page.Kvs)), 4*limit, maxPage))
		}
	}
}

// page reads up to limit keys. Once the revision is known, any member that has reached it
// can answer without a quorum.
func (s *Scanner) page(ctx context.Context, get Getter, from, end string, limit int) (*clientv3.GetResponse, error) {
	opts := []clientv3.OpOption{clientv3.WithRange(end), clientv3.WithLimit(int64(limit)), clientv3.WithRev(s.Revision)}
	if s.KeysOnly {
		opts = append(opts, clientv3.WithKeysOnly())
	}
	if limit > minPage {
		ctx = outgoing.WithReadLimit(ctx, maxPageBytes)
	}

	if s.Revision != 0 {
		page, err := get(ctx, clientv3.OpGet(from, append(opts, clientv3.WithSerializable())...))
		if !errors.Is(err, rpctypes.ErrFutureRev) {
			return page, err
		}
	}

	page, err := get(ctx, clientv3.OpGet(from, opts...))
	if err == nil && s.Revision == 0 {
		s.Revision = page.Header.Revision
	}
	return page, err
}

// sharedBytes returns the length of the common prefix of a and b.
func sharedBytes(a, b string) int {
	n := 0
	for n < len(a) && n < len(b) && a[n] == b[n] {
		n++
	}
	return n
}
