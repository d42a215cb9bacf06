//go:build system

// Package protocol contains Promela models of fencelock's safety rules. spin visits
// every state that a model can reach:
//
//	sessiontxn.pml   each write of a session is applied once, and its caller is told so,
//	              whatever is lost, late, repeated or refused
//	fence.pml     no acknowledged update is lost, whoever pauses, and wherever a holder
//	              has handed its sequencer, even if the fence is removed or the lock purged;
//	              with -DLOCKS=2, a commit under two locks is applied once, and seen whole;
//	              with -DREMOTE=1, an update over HTTP with a request ID has one outcome
//
// Each rule of the protocol can be disabled, and spin must then find an error.
//
//	apt-get install spin gcc
//	spin -run -safety fence.pml                1,640,487 states, errors: 0
//	spin -DOFF=NOCLAIM -run -safety fence.pml  an update is lost
//	spin -DOFF=NOCLAIM -t -p fence.pml         shows how, step by step
//
// The tests check both models, and each with every rule disabled in turn:
//
//	go test -tags system ./test/faults/protocol
package protocol

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/internal/test/skip"
)

func TestModels(t *testing.T) {
	for _, model := range []struct {
		file  string
		size  []string
		rules []string
	}{
		{"sessiontxn.pml", nil, []string{"NOCOMPARE", "NONAME", "NOHISTORY", "NOMOVE", "NOUNSURE", "NOFULL"}},
		{"fence.pml", nil, []string{
			"NOCLAIM", "NOFENCE", "NOPUT", "NOQUEUE", "NOCONFLICT", "NOABSENT",
			"NOFREE", "NOEMPTY", "NOEVIDENCE", "NOPURGE", "NOCLOSE", "NOLASTING",
		}},
		{"fence.pml", []string{"-DLOCKS=2", "-DHOLDERS=0"}, []string{"NOCLAIM2", "NOFENCE2", "NOPUT2", "NODECIDE"}},
		{"fence.pml", []string{"-DREMOTE=1", "-DHOLDERS=1", "-DROUNDS=1"}, []string{
			"NOMARK", "NOSPEND", "NOSESSION", "NOWAIT", "NOTOGETHER", "NODECLINE",
		}},
	} {
		spin(t, model.file, "errors: 0", append(model.size, "-run", "-O0")...)
		for _, rule := range model.rules {
			spin(t, model.file, "assertion violated", append(model.size, "-DOFF="+rule, "-run", "-O0")...)
		}
	}
}

// spin checks a model. A search that was cut short also reports "errors: 0", and is a failure.
func spin(t *testing.T, file, want string, args ...string) {
	if _, err := exec.LookPath("spin"); err != nil {
		skip.Test(t, "no spin here: apt-get install spin gcc")
	}

	model, _ := filepath.Abs(file)
	if _, err := os.ReadFile(model); err != nil { // also tells go test to run again if the model changes
		t.Fatal(err)
	}

	cmd := exec.CommandContext(t.Context(), "spin", append(args, "-safety", model)...)
	cmd.Dir = t.TempDir() // spin leaves files where it runs
	out, err := cmd.CombinedOutput()

	says := func(text string) bool { return strings.Contains(string(out), text) }
	if err != nil || !says(want) || (says("errors: 0") && (says("too small") || says("not completed"))) {
		t.Errorf("%s %s: %v, want %q:\n%s", file, args, err, want, out)
	}
}
