package rules

import (
	"testing"

	"github.com/fencelock/fencelock/internal/test/docpage"
)

// Every block in these pages is taken from a file that tests run.
func TestHowTosShowTestedCode(t *testing.T) {
	t.Chdir(root)
	kubernetes := []string{ // test/release/deploy and test/release/kubernetes run the commands under these headings
		"Install", "Add a team", "Administer the cluster", "Backups", "Replace a lost volume", "Restore a snapshot", "Without cert-manager",
		"Remove a team", "Open the console", "Upgrade", "Roll back", "Repair a stuck rollout", "Fetch a scheduled backup",
		"Grow the volumes", "Uninstall", "Restart all members at once", "Renew certificates", "Save the last survivor", "Raise the quota",
		"If a key has leaked", // except for cert-manager's commands, as the page says
	}
	commands := append(kubernetes, "Keep a balance: `Update`", "Protect a row") // test/docs has TestGoPage and TestGoSQLPage
	commands = append(commands, "Set up", "Run it")                             // see test/integration/install, and the GuideTest classes

	// See TestStorePage and TestCurlTransfer in test/docs, and TestHTTPGuide in test/integration/clients.
	commands = append(commands, "From the command line", "With curl", "Over HTTP")

	// The tests in examples/fences run these.
	commands = append(commands, "Elect a leader: `recipe.Lead`", "Install the fence with goose")

	for path, sources := range map[string]map[string][]string{
		"docs/guides/kv.md": {
			"go":     {"client/example_guide_test.go"},
			"python": {"client/python/tests/test_transfer.py"},
			"js":     {"client/js/test/transfer.test.js"},
			"java":   {"client/java/fencelock/src/test/java/io/github/fencelock/StoreGuideTest.java"},
		},
		"docs/guides/go.md": {
			"go": {"examples/deposits/main.go", "client/example_guide_test.go", "examples/payments/*.go"},
		},
		"docs/guides/go-sql.md": {
			"go":  {"examples/withdraw/main.go", "examples/payments/*.go", "examples/fences/*.go"},
			"sql": {"examples/fences/migrations/*.sql"},
		},
		"docs/guides/go-jobs.md": {
			"go": {"examples/invoices/main.go", "examples/fences/leader.go"},
		},
		"docs/guides/java.md": {
			"java": {
				"client/java/fencelock/src/test/resources/guide/*.java",
				"client/java/fencelock/src/test/java/io/github/fencelock/GuideTest.java",
			},
			"xml": {"client/java/fencelock/src/test/resources/guide/*.xml"},
		},
		"docs/guides/spring.md": {
			"java":       {"client/java/fencelock-spring-boot/src/test/java/com/example/bank/*.java"},
			"xml":        {"client/java/fencelock-spring-boot/src/test/resources/guide/*.xml"},
			"properties": {"client/java/fencelock-spring-boot/src/test/resources/guide/*.properties"},
		},
		"docs/guides/existing-locks.md": {
			"java": {"client/java/fencelock-shedlock/src/test/java/io/github/fencelock/shedlock/*Test.java"},
			"sh":   {"client/java/fencelock-shedlock/src/test/resources/install.sh"},
			"sql":  {"client/java/fencelock-shedlock/src/test/resources/withdraw.sql"},
		},
		"docs/guides/fencing.md":                   {"go": {"examples/report/main.go", "examples/fences/*.go"}},
		"docs/operations/kubernetes.md":            {"yaml": {"test/release/deploy/testdata/*.yaml"}},
		"docs/operations/kubernetes-operations.md": nil,
		"docs/guides/libraries.md":                 nil,
		"docs/reference/errors.md":                 nil,
	} {
		t.Run(path, func(t *testing.T) {
			page := docpage.Read(t, path)
			switch path { // TestLeaders in test/integration/clients runs these blocks
			case "docs/guides/go-jobs.md":
				page.Code(t, "Resign at SIGTERM", "go")
			case "docs/guides/java.md":
				page.Code(t, "Elect a leader", "java")
				page.Code(t, "Resign at SIGTERM", "java")
			}
			for language, patterns := range sources {
				page.Excerpts(t, language, patterns...)
			}
			if path == "docs/guides/go.md" {
				page.Output(t, "Keep a balance") // TestGoPage compares it
			}
			if path == "docs/guides/go-sql.md" {
				page.Output(t, "Protect a row") // TestGoSQLPage compares it
			}
			if path == "docs/guides/kv.md" {
				page.Output(t, "From the command line")                // TestStorePage compares it
				page.Code(t, "Over HTTP", "json")                      // TestCommitOfTheGuide in cmd/internal/gateway sends it
				page.Code(t, "The transaction behind a write", "text") // an illustration
			}
			if path == "docs/guides/java.md" {
				page.Output(t, "Run it") // GuideTest compares it
			}
			for _, block := range page.Unused(commands...) {
				t.Errorf("no test runs this block:\n%s", block)
			}
		})
	}
}
