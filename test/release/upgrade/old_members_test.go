//go:build release && linux

package upgrade

import (
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/test/internal/workers"
)

// Members are upgraded first. A client that comes too early can do whatever its member understands, and is told why the rest
// fails. Each program in testdata/calls writes a record under a lock, updates it and peeks at it, and prints a line for each.
func TestClientsAtOlderMembers(t *testing.T) {
	tree := t.TempDir()
	copyWorkingTree(t, tree, nil)
	t.Setenv("CLASSPATH", "") // InstallJava sets it, and this restores it afterwards
	require.NoError(t, workers.Tree(tree).InstallJava(t.TempDir()))
	t.Setenv("PYTHONPATH", filepath.Join(tree, "client/python"))
	commands := map[string][]string{"Python": {"python3", "calls.py"}, "JavaScript": {"node", "calls.mjs"}, "Java": {"java", "Calls.java"}}

	for _, release := range []string{firstRelease, secondRelease} {
		t.Run(release, func(t *testing.T) {
			member := startCluster(t, buildRelease(t, release)).members[0].http
			want := "put: first\nupdate: first\npeek: second"
			if release == firstRelease {
				tooOld := "failed: .*the member at " + regexp.QuoteMeta(member) +
					` is too old for this request \(.+\): upgrade the members before their clients`
				want = "put: first\nupdate: " + tooOld + "\npeek: " + tooOld
			}

			for language, command := range commands {
				cmd := exec.CommandContext(t.Context(), command[0], command[1], "http://"+member, "calls/"+language)
				cmd.Dir = filepath.Join(tree, "test/release/upgrade/testdata/calls")
				got, err := output(cmd)
				if err != nil || !regexp.MustCompile("^"+want+"$").MatchString(got) {
					t.Errorf("%s: got %v and\n%s\nwant\n%s", language, err, got, want)
				}
			}
		})
	}
}
