package PACKAGE

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
)

// turnedOff returns the lines of the file "without" in the program's directory.
var turnedOff = sync.OnceValue(func() []string {
	text, err := os.ReadFile(filepath.Join(filepath.Dir(os.Args[0]), "without"))
	if err != nil {
		panic(err)
	}
	return strings.Split(string(text), "\n")
})

// without returns off if the safeguard is turned off, and otherwise on.
func without[T any](safeguard string, off, on T) T {
	if slices.Contains(turnedOff(), safeguard) {
		return off
	}
	return on
}
