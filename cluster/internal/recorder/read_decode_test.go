package recorder

import (
	standard "encoding/json"
	"reflect"
	"strings"
	"testing"

	"github.com/segmentio/encoding/json"

	"github.com/fencelock/fencelock/internal/wire/history"
)

// Events are written by encoding/json, and read by another library.
func TestEventsAreDecodedAsByEncodingJSON(t *testing.T) {
	const event = `{"time":"2026-12-25T14:05:07.150Z","revision":"97","kind":"ran","late":true,"namespace":"n/","lock":"orders/17",` +
		`"mode":"shared","token":"1799167813495576","owner":"o","acquired":"2026-12-25T14:05:00Z","acquired_late":true,"reason":"r",` +
		`"labels":{"a":"orders/17","":""},"more_labels":2,"user":"u","tick":"2026-12-25T16:00:00+02:00","outcome":"failed"}` + "\n"

	texts := []string{`{"time":"2026-12-25T14:05:07Z","kind":"admin","action":"purge","unknown":[1,{}]}`}
	for _, name := range []string{"orders/17", "", "ü", `\u003c\"\\`, `\ud83d\ude00`, `\ufffd`} {
		texts = append(texts, strings.Replace(event, "orders/17", name, 1))
	}
	for i := range event { // torn
		texts = append(texts, event[:i])
	}

	for _, text := range texts {
		var got, want history.Event
		gotErr, wantErr := json.Unmarshal([]byte(text), &got), standard.Unmarshal([]byte(text), &want)
		if (gotErr == nil) != (wantErr == nil) || (wantErr == nil && !reflect.DeepEqual(got, want)) {
			t.Errorf("%q: got %+v and %v, want %+v and %v", text, got, gotErr, want, wantErr)
		}
	}
}
