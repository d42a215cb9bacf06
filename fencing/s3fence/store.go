package s3fence

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"reflect"
	"sync"

	"github.com/fencelock/fencelock/fencing/internal/memory"
)

// Store reads and writes the objects of one bucket. It must be safe for concurrent use.
// It may repeat requests but need not, because this package does.
type Store interface {
	// Get returns an object and its ETag, in the form that Put expects. If there is no
	// such object, it returns fs.ErrNotExist.
	Get(ctx context.Context, key string) (data []byte, etag string, err error)

	// Put writes an object if it still has that ETag (If-Match) or, if etag is empty, if
	// there is no such object (If-None-Match: *). It returns ErrPrecondition if the store
	// answers that the condition does not hold: 412, 409, and for If-Match also 404.
	Put(ctx context.Context, key string, data []byte, etag string) error
}

// Bucket has the additional methods that [Large] needs.
type Bucket interface {
	Store

	// Delete removes an object. It is not an error if there is none.
	Delete(ctx context.Context, key string) error

	// List returns the keys of all objects that begin with prefix, in any order. The prefix ends in a slash.
	List(ctx context.Context, prefix string) ([]string, error)
}

var (
	// ErrPrecondition means that a put's condition does not hold. A [Store] returns it;
	// this package only returns it as the cause of another error.
	ErrPrecondition = errors.New("precondition failed")

	// ErrUnmarked means that the object has no fence. Either it never had one, or
	// something has written the object without this package. Nothing was changed. Find
	// out which it is, and see [Config].Adopt.
	ErrUnmarked = errors.New("the object has no fence")

	// ErrUnsafeStore means that the store writes even if a put's condition does not hold.
	// Such a store cannot keep a fence.
	ErrUnsafeStore = errors.New("the store does not honour conditions")
)

// storeNames maps each recently used Store to a random name. It is kept small, because it keeps the Stores from being collected.
var (
	storeNamesMu sync.Mutex
	storeNames   = memory.Recent[Store, string]{Size: 100}
)

// placeOf returns the name under which the process remembers an object's holders. Objects with the same
// key in equal Stores share it.
func placeOf(cfg Config) string {
	name := rand.Text()
	if reflect.ValueOf(cfg.Store).Comparable() {
		storeNamesMu.Lock()
		defer storeNamesMu.Unlock()
		name = cmp.Or(storeNames.Get(cfg.Store), name)
		storeNames.Set(cfg.Store, name)
	}
	return name + " " + cfg.Key
}
