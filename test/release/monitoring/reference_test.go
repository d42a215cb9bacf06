//go:build system

package monitoring

import (
	"flag"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
)

var update = flag.Bool("update", false, "rewrite the tables of docs/reference/metrics.md")

// The tables of docs/reference/metrics.md are made of what a member and a client export.
func TestReference(t *testing.T) {
	const path, firstTable = "../../../docs/reference/metrics.md", "## Members\n"
	page := require.File(t, path)
	exported := scrape(t)
	intro, _, _ := strings.Cut(page, firstTable)

	const head = "\n| metric | type | labels | meaning |\n|---|---|---|---|\n"
	members, clients := firstTable+head, "\n## Clients\n"+head
	families := regexp.MustCompile(`(?m)^# HELP (fencelock_\w+) (.*)\n# TYPE \w+ (\w+)\n((?:fencelock_.*\n)*)`)
	for _, family := range families.FindAllStringSubmatch(exported, -1) {
		row := fmt.Sprintf("| `%s` | %s | %s | %s |\n", family[1], family[3], labelsOf(family[4]), family[2])
		if strings.HasPrefix(family[1], "fencelock_client_") {
			clients += row
		} else {
			members += row
		}
	}

	want := intro + members + clients
	if *update {
		require.NoError(t, os.WriteFile(path, []byte(want), 0o644))
	} else if page != want {
		t.Errorf("docs/reference/metrics.md is out of date; run go test -tags system ./test/release/monitoring -run Reference -update. Want:\n%s", want)
	}
}

// labelsOf returns the names of the labels in samples, except for "le", which marks a histogram's buckets.
func labelsOf(samples string) string {
	names := map[string]bool{}
	for _, label := range regexp.MustCompile(`[{,](\w+)="`).FindAllStringSubmatch(samples, -1) {
		names["`"+label[1]+"`"] = true
	}
	delete(names, "`le`")
	return strings.Join(slices.Sorted(maps.Keys(names)), ", ")
}
