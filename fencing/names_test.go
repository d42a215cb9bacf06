package fencing_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/fencing"
)

func TestCheckName(t *testing.T) {
	for _, name := range []string{"a", "a/b", "accounts/42", "with space", "é", "🔒", "a@b", "...", strings.Repeat("a", 255), "%",
		"<Account object at 0x7f>", "a/[object Object]", "00:00 GMT+0100", "00:00 GMT-0500", "a/None/undefined/null"} {
		if err := fencing.CheckName(name); err != nil {
			t.Errorf("CheckName(%q) = %v, want nil", name, err)
		}
	}

	for _, name := range []string{"", "/", "//", "/a", "a/", "a//b", ".", "..", "a/../b", "a/./b", "@", "a/@/b", "@/a",
		"a#b", "a\x00b", "a\n", "a\tb", "\x7f", "a\u0085", "a\xff", strings.Repeat("a", 256), strings.Repeat("x", 64<<10)} {
		if err := fencing.CheckName(name); !errors.Is(err, fencing.ErrInvalidName) {
			t.Errorf("CheckName(%.20q…) = %v, want ErrInvalidName", name, err)
		} else if len(err.Error()) > 300 {
			t.Errorf("the error repeats %d bytes", len(err.Error()))
		}
	}
}

func TestCheckPrefix(t *testing.T) {
	for prefix, good := range map[string]bool{
		"": true, "a": true, "a/": true, "a/b": true,
		"/": false, "a//": false, "a/@": false, "a#": false,
	} {
		if err := fencing.CheckPrefix(prefix); (err == nil) != good {
			t.Errorf("CheckPrefix(%q) = %v, want good: %v", prefix, err, good)
		}
	}
}

func TestCheckKey(t *testing.T) {
	for key, good := range map[string]bool{
		"": false, "k": true, "a/@/b": true, "\x00\xff": true,
		strings.Repeat("k", 1024): true, strings.Repeat("k", 1025): false,
	} {
		if err := fencing.CheckKey(key); (err == nil) != good {
			t.Errorf("CheckKey(%.10q…) = %v, want good: %v", key, err, good)
		}
	}
}
