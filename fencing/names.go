package fencing

import (
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"
)

const (
	// MaxName is the maximum length of a lock's name in bytes. Every claim in a queue
	// repeats the name, and etcd keeps all keys in memory.
	MaxName = 255

	// MaxKey is the maximum length of a record's key in bytes.
	MaxKey = 1024
)

// CheckName returns nil if name is valid for a lock: 1 to 255 bytes of UTF-8 in segments
// separated by "/", with no segment that is empty, ".", "..", "@", "@seal" or "@broken",
// and no control character or "#". The error is [ErrInvalidName] with the reason.
func CheckName(name string) error {
	if why := faultOfName(name); why != "" {
		return fmt.Errorf("%w: lock %s: %s", ErrInvalidName, show(name), why)
	}
	return nil
}

// CheckPrefix returns nil if names of locks can begin with prefix: it has to be a valid
// name itself, with or without a "/" at the end. The empty prefix means all locks.
func CheckPrefix(prefix string) error {
	whole := strings.TrimSuffix(prefix, "/")
	if whole == "" {
		whole = prefix // "/" alone has an empty segment, and is not the empty prefix
	}
	if prefix == "" || faultOfName(whole) == "" {
		return nil
	}
	return fmt.Errorf("%w: prefix %s: %s", ErrInvalidName, show(prefix), faultOfName(whole))
}

// CheckKey returns nil if key is valid for a record. Any string of 1 to 1024 bytes is valid.
// The fenced key-value store also refuses to put the key "@run", which is reserved for scheduled jobs.
func CheckKey(key string) error {
	switch {
	case key == "":
		return fmt.Errorf("%w: key is empty", ErrInvalidName)
	case len(key) > MaxKey:
		return fmt.Errorf("%w: key %s has %d bytes, at most %d are allowed", ErrInvalidName, show(key), len(key), MaxKey)
	}
	return nil
}

// faultOfName returns what is wrong with a name, or "".
func faultOfName(name string) string {
	switch {
	case name == "":
		return "it is empty"
	case len(name) > MaxName:
		return fmt.Sprintf("it has %d bytes, at most %d are allowed", len(name), MaxName)
	case !utf8.ValidString(name):
		return "it is not valid UTF-8"
	case strings.ContainsRune(name, '#'):
		return `"#" is not allowed: it stands before the token in a sequencer`
	case strings.ContainsFunc(name, unicode.IsControl):
		return "control characters are not allowed"
	}

	for segment := range strings.SplitSeq(name, "/") {
		switch segment {
		case "":
			return `a segment between "/" is empty`
		case ".", "..", "@", "@seal", "@broken": // the last three are delimiters in etcd's keys
			return fmt.Sprintf("the segment %q is not allowed", segment)
		}
	}
	return ""
}

// show quotes at most 60 bytes of a name for an error message.
func show(name string) string {
	if len(name) > 60 {
		return fmt.Sprintf("%q…", name[:60])
	}
	return fmt.Sprintf("%q", name)
}
