package main

import (
	"os"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/fencelock/fencelock/internal/test/require"
)

// enterSample changes to the directory of a program that links one module on all systems, and another only on Windows.
func enterSample(t *testing.T) {
	tree := fstest.MapFS{}
	for name, text := range map[string]string{
		"go.mod": `module example.com/program
			go 1.26
			require example.com/all v1.0.0
			require example.com/windows v1.2.0
			replace example.com/all => ./all
			replace example.com/windows => ./windows`,
		"main.go":         `package main; import _ "example.com/all/copied/code"`,
		"main_windows.go": `package main; import _ "example.com/windows"`,
		"LICENSE":         "the program's own",

		"all/go.mod":              "module example.com/all",
		"all/LICENSE.md":          "the license of all",
		"all/NOTICE":              "the notice of all",
		"all/copied/COPYING":      "the license of the copy",
		"all/copied/code/code.go": "package code",
		"all/unused/LICENSE":      "the license of unused code",

		"windows/go.mod":     "module example.com/windows",
		"windows/license.go": "package windows",
		"windows/LICENSE":    "the license of windows",
		"windows/NOTICE":     "the notice of windows",
	} {
		tree[name] = &fstest.MapFile{Data: []byte(text)}
	}

	t.Chdir(t.TempDir())
	t.Setenv("GOWORK", "off")
	require.NoError(t, os.CopyFS(".", tree))
}

func TestTextsOfLinkedCode(t *testing.T) {
	enterSample(t)
	text, err := collect(".", []string{"windows/amd64", "linux/arm64"})
	require.NoError(t, err)

	var got []string
	for _, match := range regexp.MustCompile(`==== (example.*) ====\n\n(.*)`).FindAllStringSubmatch(text, -1) {
		got = append(got, match[1]+": "+match[2])
	}
	want := []string{
		"example.com/all v1.0.0: LICENSE.md: the license of all",
		"example.com/all v1.0.0: NOTICE: the notice of all",
		"example.com/all v1.0.0: copied/COPYING: the license of the copy",
		"example.com/windows v1.2.0: LICENSE: the license of windows",
		"example.com/windows v1.2.0: NOTICE: the notice of windows",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}

	if want := "==== Go " + runtime.Version() + ": LICENSE ====\n\nCopyright"; !strings.Contains(text, want) {
		t.Errorf("got\n%s\nwant it to contain %q", text, want)
	}
}

// Neither a notice nor a source file with a similar name counts as a license.
func TestModuleWithoutLicense(t *testing.T) {
	enterSample(t)
	require.NoError(t, os.Remove("windows/LICENSE"))

	_, err := collect(".", []string{"linux/amd64", "windows/amd64"})
	if want := "example.com/windows v1.2.0 has no license"; err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want an error with %q", err, want)
	}
}

// A new dependency without a license fails here, long before a release.
func TestOurModulesHaveLicenses(t *testing.T) {
	text, err := collect("../../cmd/fencelock", []string{runtime.GOOS + "/" + runtime.GOARCH})
	require.NoError(t, err)

	if got := regexp.MustCompile(`==== .*: (\.\.)?/.*`).FindString(text); got != "" {
		t.Errorf("got the heading %q, want only paths within a module, which are the same on every machine", got)
	}
}
