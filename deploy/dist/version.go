package main

import (
	"fmt"
	"io/fs"
	"regexp"
)

// declarations lists the places that declare the version. In each file, the first match of the pattern counts.
var declarations = []struct{ files, pattern string }{
	{"CHANGELOG.md", `(?m)^## (\d[^\s,]*)`},
	{"internal/version/version.go", `const release = "(.+)"`},
	{"client/python/pyproject.toml", `(?m)^version = "(.+)"`},
	{"package.json", `"version": "(.+)"`},
	{"client/js/package.json", `"version": "(.+)"`},
	{"client/java/pom.xml", `<version>(.+)</version>`},
	{"client/java/*/pom.xml", `<version>(.+)</version>`},
	{chartDir + "/Chart.yaml", `(?m)^version: (.+)`},
	{chartDir + "/Chart.yaml", `(?m)^appVersion: (.+)`},
}

// commonVersion returns the version that all parts of the tree declare, or an error if they disagree.
func commonVersion(tree fs.FS) (string, error) {
	var version, source string
	for _, d := range declarations {
		files, _ := fs.Glob(tree, d.files) // fails only if the pattern is malformed
		if len(files) == 0 {
			return "", fmt.Errorf("found no %s", d.files)
		}

		for _, file := range files {
			text, err := fs.ReadFile(tree, file)
			if err != nil {
				return "", err
			}

			match := regexp.MustCompile(d.pattern).FindStringSubmatch(string(text))
			switch {
			case match == nil:
				return "", fmt.Errorf("%s declares no version", file)
			case version == "":
				version, source = match[1], file
			case match[1] != version:
				return "", fmt.Errorf("%s has the version %s, but %s has %s", file, match[1], source, version)
			}
		}
	}
	return version, nil
}
