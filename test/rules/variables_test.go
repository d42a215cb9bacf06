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

// The binary must not warn of a variable that any part of fencelock reads or sets.
func TestKnownVariables(t *testing.T) {
	var settings []string
	for _, s := range require.Must(config.Load(config.Sources{}))(t).Settings {
		settings = append(settings, s.Variable)
	}
	used := slices.Concat(settings, variablesInSource(t), springVariables(t))

	for _, name := range used {
		ofServer := strings.HasPrefix(name, "FENCELOCK_SERVER_") && slices.Contains(settings, name)
		if !ofServer && len(envvars.Unknown([]string{name + "=1"})) > 0 {
			t.Errorf("%s is in use: add it to internal/envvars", name)
		}
	}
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
