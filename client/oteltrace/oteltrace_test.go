package oteltrace_test

import (
	"errors"
	"testing"

	"go.opentelemetry.io/otel/codes"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/oteltrace"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/fencing"
)

func TestMain(m *testing.M) { clustertest.Main(m) }

func TestSpans(t *testing.T) {
	spans := tracetest.NewSpanRecorder()
	provider := sdktrace.NewTracerProvider(sdktrace.WithSpanProcessor(spans))
	c, err := client.New(client.Config{Endpoints: clustertest.Start(t, 1).Endpoints(), Observer: oteltrace.New(provider)})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	ctx, request := provider.Tracer("test").Start(t.Context(), "request")

	l, err := c.Lock(ctx, "accounts/42")
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Break(ctx, client.Claim{Lock: l.Name(), Token: l.Token()}, ""); err != nil {
		t.Fatal(err)
	}
	if _, err := l.KV().Put(ctx, "balance", nil); !errors.Is(err, fencing.ErrNotHeld) && !errors.Is(err, fencing.ErrStale) {
		t.Fatalf("a write after the lock was broken: %v", err)
	}
	<-l.Done()
	_ = c.Close() // waits until the observer has heard of the loss
	request.End()

	for _, span := range spans.Ended() {
		want := map[string]codes.Code{"lock.acquire": codes.Unset, "lock.hold": codes.Error, "request": codes.Unset}
		code, known := want[span.Name()]
		if !known || span.Status().Code != code {
			t.Errorf("span %s has status %v, want %v", span.Name(), span.Status(), code)
		}
		if span.SpanContext().TraceID() != request.SpanContext().TraceID() {
			t.Errorf("span %s is not in the request's trace", span.Name())
		}
		if span.Name() == "request" && (len(span.Events()) != 1 || span.Events()[0].Name != "fence.refused") {
			t.Errorf("the request's events: got %v, want the refusal", span.Events())
		}
	}
	if got := len(spans.Ended()); got != 3 {
		t.Errorf("got %d spans, want lock.acquire, lock.hold and request", got)
	}
}
