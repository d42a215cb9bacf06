//go:build release && linux

package upgrade

import (
	"bytes"
	"encoding/json"
	"io"
	"net/http"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
)

// The request whose ID the old version stores. Its lock has no records, as after a decline.
const (
	requestLock   = "orders/7"
	requestInput  = "30 to accounts/42"
	requestResult = "not enough money\x00\xff"
)

type object = map[string]any

// onceUnder returns the body of an update with the request's ID, by the holder of its lock.
func onceUnder(sequencer, input string) (body, once object) {
	once = object{"lock": requestLock, "id": "order-Zoë", "input": []byte(input), "remember": 3600}
	return object{"locks": []object{{"sequencer": sequencer}}, "once": once}, once
}

// storeRequestID makes an update over HTTP, as docs/guides/http.md describes.
func storeRequestID(t *testing.T, c *cluster, b *build) {
	t.Helper()
	sequencer := b.run(t, c, "acquire", requestLock, "--ttl", "1h", "--reason", "stores a request ID")
	body, once := onceUnder(sequencer, requestInput)
	body["snapshot"] = post(t, c, "/v1/update/read", body, http.StatusOK).Snapshot
	once["result"] = []byte(requestResult)

	session := post(t, c, "/v1/sessions?prefix=orders/", nil, http.StatusOK).Session
	post(t, c, "/v1/update/commit?request=1&session="+session, body, http.StatusNoContent)
	b.run(t, c, "release", sequencer)
}

// checkRequestID checks that a repeat gets the stored result, and that the ID is refused for another input.
func checkRequestID(t *testing.T, c *cluster, b *build) {
	t.Helper()
	sequencer := b.run(t, c, "acquire", requestLock, "--ttl", "1h", "--reason", "repeats the request")
	repeat, _ := onceUnder(sequencer, requestInput)
	if got := post(t, c, "/v1/update/read", repeat, http.StatusOK).Result; string(got) != requestResult {
		t.Errorf("a repeat: got the result %q, want %q", got, requestResult)
	}

	reused, _ := onceUnder(sequencer, "31 to accounts/42")
	post(t, c, "/v1/update/read", reused, http.StatusUnprocessableEntity)
}

// answer has the fields of the responses that an update needs.
type answer struct {
	Snapshot, Session string
	Result            []byte
}

// post sends a request to the first member. body may be nil.
func post(t *testing.T, c *cluster, path string, body object, status int) (a answer) {
	t.Helper()
	var text []byte
	if body != nil {
		text = require.Must(json.Marshal(body))(t)
	}
	resp, err := httpClient.Post("http://"+c.members[0].http+path, "application/json", bytes.NewReader(text))
	require.NoError(t, err)
	defer resp.Body.Close()

	text = require.Must(io.ReadAll(resp.Body))(t)
	if resp.StatusCode != status {
		t.Fatalf("%s: got %s, %s; want status %d", path, resp.Status, text, status)
	}
	if status == http.StatusOK {
		require.NoError(t, json.Unmarshal(text, &a))
	}
	return a
}
