package address

import (
	"testing"
)

func TestBeyondLoopback(t *testing.T) {
	for address, want := range map[string]int{
		"127.0.0.1:1": 0, "127.9.9.9:1": 0, "localhost:1": 0, "[::1]:1": 0,
		"0.0.0.0:1": 1, "[::]:1": 1, "10.0.0.1:1": 1, "locks.example:1": 1,
	} {
		urls, err := Parse("test", []string{address}, false)
		if err != nil {
			t.Fatal(err)
		}
		if got := len(BeyondLoopback(urls)); got != want {
			t.Errorf("%s: got %d addresses beyond loopback, want %d", address, got, want)
		}
	}
}
