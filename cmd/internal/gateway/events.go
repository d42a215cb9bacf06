package gateway

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"iter"
	"net/http"
	"reflect"

	"github.com/danielgtaylor/huma/v2"

	"github.com/fencelock/fencelock/client/history"
	"github.com/fencelock/fencelock/internal/secure/connlimit"
)

// maxFollowers is how many streams of events can be open at the same time, if the process has enough
// descriptors. Each stream has a connection to a member, and one batch of events in memory. One caller may use half of them.
const maxFollowers = 1000

const eventsDescription = "Streams the history as server-sent events. Each event's data is a history event, and its id is a cursor. " +
	"The stream begins with an event of kind progress, which is repeated after 15 seconds of silence. " +
	"No later event is missed, unless an event of kind gap reports it.\n\n" +
	"If the stream cannot continue, it ends with an event named failed, whose data is a problem object. " +
	"To resume on any member, pass the last id as Last-Event-ID. A request to resume never gets a 503. " +
	"Instead, it gets a stream with a single failed event, so that a browser retries. " +
	"A client that reads nothing for a minute is disconnected."

type eventsInput struct {
	Name   string `query:"name" doc:"Include only the lock or semaphore with this name."`
	Prefix string `query:"prefix" doc:"Include only locks and semaphores whose names begin with this prefix."`
	Cursor string `header:"Last-Event-ID" maxLength:"64" doc:"Continue after the event with this id. By default, the stream starts now."`
}

// describeEvents documents the stream, which huma cannot describe itself.
func describeEvents(doc *huma.OpenAPI) {
	op := doc.Paths["/v1/events"].Get
	op.Description = eventsDescription
	event := doc.Components.Schemas.Schema(reflect.TypeFor[history.Event](), true, "")
	doc.Components.Schemas.SchemaFromRef(event.Ref).Properties["revision"] = &huma.Schema{ // huma ignores the option "string"
		Type:        huma.TypeString,
		Description: "The store's revision, in decimal. Several events may share one.",
	}
	op.Responses["200"].Content = map[string]*huma.MediaType{"text/event-stream": {Schema: event}}
}

// events waits for the first event, so that a request which cannot be served gets a status that says why.
func (a *API) events(ctx context.Context, in *eventsInput) (*huma.StreamResponse, error) {
	leave, ok := a.following.enter(callerOf(ctx))
	if !ok {
		return nil, unavailable("too many event streams are open: close some, or use another member")
	}

	next, stop := iter.Pull2(history.Follow(ctx, a.client, history.Query{Name: in.Name, Prefix: in.Prefix, Cursor: in.Cursor}))
	first, err, _ := next()
	if err != nil {
		stop()
		leave()
		return nil, historyProblem(err)
	}

	return &huma.StreamResponse{Body: func(response huma.Context) {
		defer leave()
		defer stop()
		defer connlimit.Keep(ctx, callerOf(ctx).user)()

		response.SetHeader("Content-Type", "text/event-stream")
		response.SetHeader("X-Accel-Buffering", "no") // otherwise nginx passes nothing on until its buffer is full
		a.stream(ctx, response.BodyWriter().(http.ResponseWriter), in, first, next)
	}}, nil
}

// stream sends e and the events after it, until the caller leaves or the history fails.
func (a *API) stream(ctx context.Context, w http.ResponseWriter, in scoped, e history.Event, next func() (history.Event, error, bool)) {
	var batch []byte
	var err error
	for ; err == nil; e, err, _ = next() {
		endsBatch := e.Kind == history.Progress
		if !endsBatch || len(batch) == 0 {
			batch = appendEvent(batch, "id: "+e.Cursor, e)
		}
		if endsBatch {
			if _, err := w.Write(batch); err != nil || http.NewResponseController(w).Flush() != nil {
				return
			}
			batch = nil
		}
	}

	if ctx.Err() == nil {
		failure := a.problemFor(ctx, withSubject(historyProblem(err), in))
		_, _ = w.Write(appendEvent(nil, "event: failed", failure)) // the stream ends anyway
	}
}

// keepReconnecting wraps w if the request resumes an event stream. An EventSource stops reconnecting at any status
// other than 200, so the wrapper turns a 503 into a stream with a single "failed" event that carries the problem.
func keepReconnecting(w http.ResponseWriter, r *http.Request) http.ResponseWriter {
	if cursor := r.Header.Get("Last-Event-ID"); cursor != "" && r.URL.Path == "/v1/events" {
		return &reconnection{ResponseWriter: w, cursor: cursor}
	}
	return w
}

// reconnection is the response to a request that continues a stream.
type reconnection struct {
	http.ResponseWriter
	cursor  string
	refused bool // the next write is a single-line problem document
}

func (w *reconnection) WriteHeader(status int) {
	w.refused = status == http.StatusServiceUnavailable
	if w.refused {
		w.Header().Set("Content-Type", "text/event-stream")
		status = http.StatusOK
	}
	w.ResponseWriter.WriteHeader(status)
}

func (w *reconnection) Write(text []byte) (int, error) {
	if !w.refused {
		return w.ResponseWriter.Write(text)
	}
	// An EventSource may forget its cursor if the first event of a stream has no id.
	_, err := fmt.Fprintf(w.ResponseWriter, "id: %s\nevent: failed\ndata: %s\n\n", w.cursor, bytes.TrimSpace(text))
	return len(text), err
}

// Unwrap lets http.ResponseController flush.
func (w *reconnection) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// appendEvent appends a server-sent event that has one field besides its data.
func appendEvent(text []byte, field string, data any) []byte {
	encoded, _ := json.Marshal(data) // cannot fail for an event or a problem
	return fmt.Appendf(text, "%s\ndata: %s\n\n", field, encoded)
}
