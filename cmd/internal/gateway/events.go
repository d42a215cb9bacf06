package gateway

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"sync"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/sse"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/connlimit"
	"github.com/fencelock/fencelock/internal/keys"
	"github.com/fencelock/fencelock/internal/wait"
)

// Change is one event of a lock.
type Change struct {
	Kind  string        `json:"kind" enum:"waiting,acquired,released,withdrawn,lost,broken" doc:"What happened to the claim."`
	Lock  string        `json:"lock"`
	Token fencing.Token `json:"token"`
	Owner string        `json:"owner"`

	Break *keys.BreakValue `json:"break,omitempty" doc:"Who has broken the claim, and why. Absent if that is not known."`
}

// Alive shows that the stream is still open. It is the first event, after which no change is
// missed, and is sent again whenever there was no other for 15 seconds.
type Alive struct{}

// Failed is the last event of a stream that the cluster has ended, or whose reader has fallen
// behind.
type Failed struct {
	Detail string `json:"detail" doc:"Why the stream has ended. Events may have been missed."`
}

const (
	keepAliveInterval = 15 * time.Second // proxies close connections that are silent for longer

	// batchDelay is the pause after a reader has caught up. It bounds the system calls for a
	// reader, however many events there are.
	batchDelay = 20 * time.Millisecond
)

type eventsInput struct {
	Prefix string `query:"prefix" doc:"Send only the events of locks whose names begin with this prefix."`

	response http.ResponseWriter
}

// Resolve implements [huma.Resolver]. It keeps the response, because huma's sender encodes
// and flushes each event for each reader.
func (in *eventsInput) Resolve(ctx huma.Context) []error {
	in.response = ctx.BodyWriter().(http.ResponseWriter)
	return nil
}

// events serves a stream until its caller leaves or it fails.
func (a *API) events(ctx context.Context, in *eventsInput, _ sse.Sender) {
	send := func(text []byte) error {
		if _, err := in.response.Write(text); err != nil {
			return err
		}
		return http.NewResponseController(in.response).Flush()
	}
	alive := appendEvent(nil, 0, "alive", Alive{})
	r, err := a.subscribe(ctx, in.Prefix)
	if err != nil {
		_ = send(appendEvent(alive, 0, "failed", Failed{a.problemFor(ctx, err).Detail}))
		return
	}
	defer a.unsubscribe(r)
	defer connlimit.Keep(ctx, callerOf(ctx).user)()
	ctx, cancel := context.WithCancel(ctx)
	var checking sync.WaitGroup
	defer checking.Wait()
	defer cancel()
	checking.Go(func() { a.checkReader(ctx, r) })
	select {
	case <-r.feed.started:
	case <-ctx.Done():
		return
	}
	if send(alive) != nil {
		return
	}
	idle := time.NewTimer(keepAliveInterval)
	defer idle.Stop()
	for ctx.Err() == nil {
		text, more, failure := a.feeds.next(r)
		switch {
		case failure != nil:
			_ = send(appendEvent(nil, 0, "failed", failure))
			return
		case len(text) == 0:
			select {
			case <-r.ready:
				continue
			case <-ctx.Done():
				return
			case <-idle.C:
				text = alive
			}
		}
		if send(text) != nil {
			return
		}
		idle.Reset(keepAliveInterval)
		if !more {
			wait.Sleep(ctx, batchDelay)
		}
	}
}

// appendEvent appends a server-sent event. It has no ID if id is 0.
func appendEvent(text []byte, id int64, name string, data any) []byte {
	if id != 0 {
		text = fmt.Appendf(text, "id: %d\n", id)
	}
	encoded, _ := json.Marshal(data) // cannot fail for the types above
	return fmt.Appendf(text, "event: %s\ndata: %s\n\n", name, encoded)
}
