package gateway

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/recipe"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/test/require"
)

const repository = "../../.."

// The columns of the table in docs/reference/errors.md.
const (
	goColumn = iota
	scriptColumn
	javaColumn
	statusColumn
	exitColumn
)

// errorRows returns the rows of the table as cells, indexed by each error name in the given column.
func errorRows(t *testing.T, column int) map[string][]string {
	rows := map[string][]string{}
	table, _, _ := strings.Cut(require.File(t, repository, "docs/reference/errors.md"), "\n## ")
	for line := range strings.Lines(table) {
		if row, ok := strings.CutPrefix(line, "| "); ok {
			cells := strings.Split(row, " | ")
			for _, name := range regexp.MustCompile("`\\*?([\\w.]+)`").FindAllStringSubmatch(cells[column], -1) {
				rows[name[1]] = cells
			}
		}
	}
	return rows
}

// exportedErrors returns the names of a package's sentinels and error types.
func exportedErrors(t *testing.T, dir string) (names []string) {
	files, err := filepath.Glob(filepath.Join(dir, "*.go"))
	require.NoError(t, err)

	isError := regexp.MustCompile(`^(Err[A-Z]\w*|[A-Z]\w*Error)$`).MatchString
	for _, file := range files {
		if strings.HasSuffix(file, "_test.go") {
			continue
		}
		parsed, err := parser.ParseFile(token.NewFileSet(), file, nil, parser.SkipObjectResolution)
		require.NoError(t, err)
		ast.Inspect(parsed, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.ValueSpec:
				for _, name := range n.Names {
					names = append(names, name.Name)
				}
			case *ast.TypeSpec:
				names = append(names, n.Name.Name)
			}
			return true
		})
	}

	return slices.DeleteFunc(names, func(name string) bool { return !isError(name) })
}

func wantListed(t *testing.T, column int, want []string) {
	t.Helper()
	rows := errorRows(t, column)
	for _, name := range want {
		if rows[name] == nil {
			t.Errorf("docs/reference/errors.md lacks %s", name)
		}
	}

	for name := range rows {
		if !slices.Contains(want, name) {
			t.Errorf("docs/reference/errors.md has %s, which does not exist", name)
		}
	}
}

func TestErrorsPageHasEveryGoError(t *testing.T) {
	ofClient := exportedErrors(t, repository+"/client")
	want := append([]string{"rpctypes.ErrPermissionDenied"}, ofClient...)
	fences, err := filepath.Glob(repository + "/fencing/*fence")
	require.NoError(t, err)
	dirs := append(fences, repository+"/fencing", repository+"/fencing/kv", repository+"/client/history", repository+"/client/recipe")

	for _, dir := range dirs {
		pkg := path.Base(filepath.ToSlash(dir))
		for _, name := range exportedErrors(t, dir) {
			aliased := (pkg == "fencing" || pkg == "kv") && slices.Contains(ofClient, name)
			if !aliased && name != "ErrPrecondition" { // only s3fence ever receives ErrPrecondition, from its Store
				want = append(want, pkg+"."+name)
			}
		}
	}

	wantListed(t, goColumn, want)
}

func TestErrorsPageHasEveryPythonAndJavaScriptError(t *testing.T) {
	source := require.File(t, repository, "client/python/fencelock/_errors.py") + require.File(t, repository, "client/js/lib/errors.js")
	var want []string

	if strings.Contains(source, "completed = False") && strings.Contains(source, "completed = false") {
		want = append(want, "completed") // a field of LostError, which has a row of its own
	}
	for _, class := range regexp.MustCompile(`class (\w+Error)\b`).FindAllStringSubmatch(source, -1) {
		want = append(want, class[1])
	}

	wantListed(t, scriptColumn, want)
}

func TestErrorsPageHasEveryJavaException(t *testing.T) {
	want := []string{"IllegalArgumentException", "IllegalStateException"} // the JDK's
	files, err := filepath.Glob(repository + "/client/java/*/src/main/java/io/github/fencelock/*Exception.java")
	require.NoError(t, err)
	for _, file := range files {
		want = append(want, strings.TrimSuffix(filepath.Base(file), ".java"))
	}
	wantListed(t, javaColumn, want)
}

// The codes in parentheses, and those that a single route sets, are left to the tests of their commands and routes.
func TestErrorsPageHasTheRightCodes(t *testing.T) {
	rows := errorRows(t, goColumn)
	locked := &app.ExitError{Code: app.ExitRefused, Err: &client.LockedError{}} // as "acquire" returns it

	for name, err := range map[string]error{
		"LockedError":                  locked,
		"ErrUnavailable":               client.ErrUnavailable,
		"ErrLost":                      client.ErrLost,
		"ErrStale":                     client.ErrStale,
		"ErrNotHeld":                   client.ErrNotHeld,
		"ErrUncertain":                 client.ErrUncertain,
		"ErrNotIssued":                 client.ErrNotIssued,
		"ErrWrongGuard":                client.ErrWrongGuard,
		"ErrMissing":                   client.ErrMissing,
		"ErrMalformed":                 client.ErrMalformed,
		"ErrInvalidName":               client.ErrInvalidName,
		"ErrWrongPermits":              client.ErrWrongPermits,
		"recipe.ErrInvalidTick":        recipe.ErrInvalidTick,
		"ErrTwoClusters":               client.ErrTwoClusters,
		"kv.ErrConflict":               kv.ErrConflict,
		"kv.ErrIDReused":               kv.ErrIDReused,
		"rpctypes.ErrPermissionDenied": rpctypes.ErrPermissionDenied,
		"ErrFull":                      client.ErrFull,
	} {
		row := rows[name]
		if row == nil {
			t.Fatalf("docs/reference/errors.md lacks %s", name)
		}

		if got, want := row[statusColumn], strconv.Itoa(problemOf(err).Status); got != want {
			t.Errorf("%s: the page has the status %s, want %s", name, got, want)
		}

		got := regexp.MustCompile(`^\d+`).FindString(row[exitColumn])
		if want := strconv.Itoa(app.ExitCode(&cobra.Command{}, err)); got != "" && got != want {
			t.Errorf("%s: the page has the exit code %s, want %s", name, got, want)
		}
	}
}
