package gateway_test

import (
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/test/windows"
)

func TestInputAsPeopleWriteIt(t *testing.T) {
	t.Parallel()
	endpoints := startMember(t).Endpoints()
	a := startGateway(t, endpoints...)

	held := a.take("a", "ttl=1m&wait=200ms&max_silence=1m30s&max_duration=2d")
	got := awaitClaims(t, newClient(t, client.Config{Endpoints: endpoints}), "a", 1).Holders[0]
	if got.MaxSilence != 90*time.Second || got.MaxDuration != 48*time.Hour {
		t.Errorf("got the limits %v and %v, want 1m30s and 48h", got.MaxSilence, got.MaxDuration)
	}
	if r := a.want(200, "PUT /v1/locks/a?ttl=2d", "", held); r.text("ttl") != "172800" {
		t.Errorf("renewal: got %s, want a TTL of 172800", r.body)
	}
	for _, bad := range []string{"8d", "1500ms", "-1s", "2days"} {
		a.want(422, "PUT /v1/locks/a?ttl="+bad, "", held)
	}

	const value = "\ufeffbytes\r\n" // a value is not text
	revision := "0"
	for encoding := range windows.Encodings("") {
		body := windows.Encodings(`{"locks":[` + lockIn(held, revision, putIn("k", value)) + "]}\n")[encoding]
		revision = a.want(204, "POST /v1/commit", body, "Content-Type: application/json").header.Get("Fence-Revision")
	}
	a.write(204, "PUT /v1/kv/a?key=raw", value, held)
	for _, key := range []string{"k", "raw"} {
		if got := a.want(200, "GET /v1/kv/a?key="+key, "", held).body; got != value {
			t.Errorf("%s: got %q, want %q", key, got, value)
		}
	}
}
