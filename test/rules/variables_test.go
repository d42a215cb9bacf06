package rules

import (
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/internal/envvars"
	"github.com/fencelock/fencelock/internal/test/require"
)

// No part of fencelock may warn of a variable that another part reads or sets.
func TestKnownVariables(t *testing.T) {
	var settings []string
	for _, s := range require.Must(config.Load(config.Sources{}))(t).Settings {
		settings = append(settings, s.Variable)
	}
	used := slices.Concat(settings, variablesInSource(t), springVariables(t))

	t.Run("each one in use is known", func(t *testing.T) {
		for _, name := range used {
			ofServer := strings.HasPrefix(name, envvars.ServerPrefix) && slices.Contains(settings, name)
			if !ofServer && len(envvars.Unknown([]string{name + "=1"})) > 0 {
				t.Errorf("%s is in use: add it to internal/envvars and its copies", name)
			}
		}
	})

	t.Run("the clients have the same patterns", func(t *testing.T) {
		want := patternsIn(t, "internal/envvars/envvars.go")
		for _, file := range []string{
			"client/python/fencelock/_variables.py",
			"client/js/lib/variables.js",
			"client/java/fencelock/src/main/java/io/github/fencelock/Variables.java",
		} {
			if got := patternsIn(t, file); !slices.Equal(got, want) {
				t.Errorf("%s: got %q, want %q", file, got, want)
			}
		}
	})
}

// patternsIn returns the two regular expressions of a file. Each is a run of strings, of which the first begins with ^.
func patternsIn(t *testing.T, file string) (patterns []string) {
	literal := regexp.MustCompile("[\"`]([^\"`]+)[\"`]")
	open := false
	for line := range strings.Lines(require.File(t, filepath.Join(root, file))) {
		found := literal.FindStringSubmatch(line)
		switch {
		case found == nil || strings.HasPrefix(strings.TrimSpace(line), "//"):
		case strings.HasPrefix(found[1], "^"):
			patterns = append(patterns, found[1])
			open = true
		case open:
			patterns[len(patterns)-1] += found[1]
			open = !strings.HasPrefix(found[1], ")")
		}
	}

	if len(patterns) != 2 {
		t.Fatalf("%s: got the patterns %q, want two", file, patterns)
	}
	return patterns
}

// variablesInSource returns the names that the product, its deployment files, its manual, its examples and its test programs mention.
func variablesInSource(t *testing.T) (names []string) {
	variable := regexp.MustCompile(`\bFENCELOCK_[A-Z0-9_]*[A-Z0-9]\b`)
	ignored := regexp.MustCompile(`^(\..*|tests?|testdata|target|build|node_modules|__pycache__|images|.*_test\.go)$`)
	for _, top := range []string{"client", "cluster", "cmd", "deploy", "docs", "examples", "fencing", "internal", "test/faults", "Dockerfile"} {
		require.NoError(t, filepath.WalkDir(filepath.Join(root, top), func(path string, entry fs.DirEntry, err error) error {
			switch {
			case err != nil:
				return err
			case ignored.MatchString(entry.Name()) && entry.IsDir():
				return fs.SkipDir
			case !ignored.MatchString(entry.Name()) && entry.Type().IsRegular():
				names = append(names, variable.FindAllString(require.File(t, path), -1)...)
			}
			return nil
		}))
	}

	if !slices.Contains(names, "FENCELOCK_TICK") {
		t.Fatalf("got %q, want FENCELOCK_TICK among them", names)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// springVariables returns the names that Spring Boot binds to our properties, with and without underscores between words.
func springVariables(t *testing.T) (names []string) {
	const file = "client/java/fencelock-spring-boot/src/main/java/io/github/fencelock/spring/FencelockProperties.java"
	source := require.File(t, filepath.Join(root, file))
	component := regexp.MustCompile(`(?:String>?|Duration|boolean|int|long) (\w+)[,)]`)
	secondWord := regexp.MustCompile(`[A-Z]`)

	for _, record := range regexp.MustCompile(`(?s)record (\w+)\((.*?\)) \{`).FindAllStringSubmatch(source, -1) {
		prefix := strings.Replace("FENCELOCK_"+record[1]+"_", "FencelockProperties_", "", 1)
		for _, found := range component.FindAllStringSubmatch(record[2], -1) {
			names = append(names, strings.ToUpper(prefix+found[1]), strings.ToUpper(prefix+secondWord.ReplaceAllString(found[1], "_$0")))
		}
	}

	if !slices.Contains(names, "FENCELOCK_SQL_DATA_SOURCE") {
		t.Fatalf("got %q, want FENCELOCK_SQL_DATA_SOURCE among them", names)
	}
	return names
}
