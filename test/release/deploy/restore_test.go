//go:build system

package deploy

import (
	"regexp"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
)

// dataDir is the data directory in the manual, and in all files of deploy/.
const dataDir = "/var/lib/fencelock"

// All files agree on the data directory. After a restore into any other directory, the members would start an empty cluster.
func TestOneDataDirectory(t *testing.T) {
	for file, pattern := range map[string]string{
		"Dockerfile":                       `(?m)(?:^VOLUME |_DATA_DIR=)(\S+)`,
		"deploy/systemd/fencelock.service": `_DATA_DIR=(\S+)`,
		"deploy/compose.yaml":              `"m\d:(/[^"]+)"`,
		chart + "/templates/members.yaml":  `name: data, mountPath: ([^}]+)`,
		"docs/operations/install.md":       `(?:--data-dir |-v fencelock:)(/\S+)`,
		"docs/operations/operations.md":    `--data-dir (/\S+)`,
		"docs/operations/backup.md":        `--data-dir (/\S+)`,
		"docs/operations/move-prefix.md":   `--data-dir (/\S+)`,
	} {
		found := regexp.MustCompile(pattern).FindAllStringSubmatch(require.File(t, top, file), -1)
		if len(found) == 0 {
			t.Errorf("%s names no data directory", file)
		}
		for _, match := range found {
			if match[1] != dataDir {
				t.Errorf("%s: got %s, want %s", file, match[0], dataDir)
			}
		}
	}
}

// After a failed trial or a failed upgrade, the guide must not wait for init containers, because none will start.
func TestRestoreStopsAtFailure(t *testing.T) {
	const stubs = `helm() { echo helm; false; }; kubectl() { echo kubectl; }` + "\n"
	block := guide(t).Blocks(t, "Restore a snapshot", 3)[1]

	for floor, want := range map[string]string{"": "", "4711": "helm"} {
		got, err := run(t.Context(), testTimeout, nil, "env", "floor="+floor, "sh", "-c", stubs+block)
		if err == nil || got != want {
			t.Errorf("with the floor %q: got the calls %q and %v, want %q and an error", floor, got, err, want)
		}
	}
}
