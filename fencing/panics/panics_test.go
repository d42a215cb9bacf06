package panics

import (
	"errors"
	"io"
	"strings"
	"testing"
)

func explode() error { panic("boom") }

func TestCatch(t *testing.T) {
	if err := Catch(func() error { return io.EOF }); !errors.Is(err, io.EOF) {
		t.Errorf("without a panic: got %v, want %v", err, io.EOF)
	}
	first := Catch(explode)
	passedOn := Catch(func() error { panic(first) })
	var p *Error
	if !errors.As(passedOn, &p) || p.Value != "boom" || !strings.Contains(string(p.Stack), "explode") {
		t.Errorf("got %#v, want the first panic with its stack", passedOn)
	}
}
