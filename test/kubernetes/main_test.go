// Package kubernetes tests fences for Kubernetes objects, and the manifests in
// deploy/kubernetes, on a real API server, which keeps its objects in a fencelock
// member. The API server is built once, which takes minutes:
//
//	go -C test/kubernetes test ./...
package kubernetes

import (
	"fmt"
	"os"
	"testing"
)

// role is the environment variable that tells a child process what to do.
const role = "FENCELOCK_TEST_ROLE"

func TestMain(m *testing.M) {
	if play := map[string]func() error{"leader": lead, "manager": manage}[os.Getenv(role)]; play != nil {
		if err := play(); err != nil {
			fmt.Println(err)
			os.Exit(1)
		}
		return
	}
	code := m.Run()
	if started != nil {
		started.end()
	}
	os.Exit(code)
}
