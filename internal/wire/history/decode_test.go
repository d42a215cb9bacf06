package history

import (
	"encoding/json"
	"reflect"
	"strings"
	"testing"
)

const (
	usualEvent = `{"time":"2026-12-25T14:05:07.150Z","revision":"97","kind":"released","lock":"orders/17","mode":"exclusive",` +
		`"token":"90","owner":"web-3:4211","acquired":"2026-12-25T14:05:00.07Z","user":"billing"}` + "\n"
	fullEvent = `{"time":"2026-12-25T14:05:07Z","revision":"97","kind":"ran","late":true,"namespace":"n/","lock":"a","mode":"shared",` +
		`"token":"90","owner":"o","acquired":"2026-12-25T14:05:00Z","acquired_late":true,"reason":"r","user":"u",` +
		`"tick":"2026-12-25T14:00:00Z","outcome":"failed"}`
)

func TestUsualEventsNeedNoReflection(t *testing.T) {
	for _, text := range []string{usualEvent, fullEvent} {
		if _, ok := decodePlainEvent(text); !ok {
			t.Errorf("%s: got no plain event, want one", text)
		}
	}
}

func FuzzEventIsDecodedAsByEncodingJSON(f *testing.F) {
	for _, text := range []string{usualEvent, fullEvent, "}", "null", `{"time":"2026-12-25T14:05:07Z","kind":"admin","action":"purge"}`} {
		f.Add(text)
	}
	for i := range fullEvent { // torn, or with a hole
		f.Add(fullEvent[:i] + "}")
	}
	for _, value := range []string{"", "0", "-1", "+1", "01", "9223372036854775808", `\u0039`, "ü", "\xff", "\x00", `9"`} {
		for _, old := range []string{"97", "90", "orders/17", "2026-12-25T14:05:00.07Z"} {
			f.Add(strings.Replace(usualEvent, old, value, 1))
		}
	}

	f.Fuzz(func(t *testing.T, text string) {
		var got, want Event
		gotErr, wantErr := DecodeEvent([]byte(text), &got), json.Unmarshal([]byte(text), &want)
		if (gotErr == nil) != (wantErr == nil) || !reflect.DeepEqual(got, want) {
			t.Errorf("%q: got %+v and %v, want %+v and %v", text, got, gotErr, want, wantErr)
		}
	})
}
