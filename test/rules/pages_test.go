package rules

import (
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
	"unicode"

	"github.com/fencelock/fencelock/internal/test/require"
)

// tree maps the path of each file and directory to its text, which is empty unless it is a page or a source.
type tree map[string]string

// textExtensions lists the kinds of files that can refer to a page.
var textExtensions = []string{".md", ".go", ".yaml", ".yml", ".json", ".toml", ".py", ".js", ".mjs", ".ts", ".java", ".html",
	".sql", ".sh", ".service", ".timer", ".env"}

func loadTree(t *testing.T) tree {
	t.Helper()
	files := tree{}
	ignored := readIgnored(t)

	err := fs.WalkDir(os.DirFS(root), ".", func(file string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && (isHidden(file) || ignored(file)):
			return fs.SkipDir
		case entry.Type().IsRegular() && slices.Contains(textExtensions, path.Ext(file)):
			files[file] = require.File(t, root, file)
		default:
			files[file] = ""
		}
		return nil
	})
	require.NoError(t, err)

	files["test/rules/pages_test.go"] = "" // its samples break the rules
	return files
}

// isHidden reports whether a directory belongs to Git, an editor or another tool.
func isHidden(dir string) bool {
	ours := []string{".", ".ci", ".github"}
	return strings.HasPrefix(path.Base(dir), ".") && !slices.Contains(ours, dir)
}

// readIgnored parses the subset of .gitignore used here: names and wildcards. A pattern that begins
// with a slash matches a path from the top of the tree. Any other pattern matches the path's last element.
func readIgnored(t *testing.T) func(file string) bool {
	t.Helper()
	patterns := strings.Fields(require.File(t, root, ".gitignore"))
	return func(file string) bool {
		return slices.ContainsFunc(patterns, func(pattern string) bool {
			name := path.Base(file)
			if strings.HasPrefix(pattern, "/") {
				name = file
			}
			ok, _ := path.Match(strings.Trim(pattern, "/"), name)
			return ok
		})
	}
}

// A sample is a file that breaks a rule, or looks much like one that does.
type sample struct {
	broken     bool
	path, text string
}

func TestLinks(t *testing.T) {
	for _, objection := range loadTree(t).brokenLinks() {
		t.Error(objection)
	}

	const target = "# The `Do` call: why, and how?\n## Twice\n## Twice\n<a id=\"by-hand\"></a>\n```sh\n# comment\n```\n"
	for _, s := range []sample{
		{false, "docs/a.md", "[a](b.md#the-do-call-why-and-how) [b](b.md#twice-1) [c](../docs/b.md#by-hand) [d](../docs/)"},
		{false, "docs/a.md", "[a](https://example.com/c.md) `f[a](c)`\n```go\nf[a](c)\n```\n"},
		{true, "docs/a.md", "[two\nlines](c.md)"},
		{true, "docs/a.md", "[`code`](b.md#twice-2)"},
		{true, "docs/a.md", "[a](b.md#comment)"},
		{true, "docs/a.md", "[a](#twice)"},
		{true, "docs/a.md", "[a]: c.md\n"},
		{true, "docs/a.md", `<img src="c.svg">`},
		{true, "a/README.md", "[a](" + repositoryURL + "c.md)"},
		{false, "a.go", "// See docs/b.md, and docs/b.md#twice."},
		{true, "a.go", "// See docs/c.md."},
		{true, "a.yaml", "runbook_url: " + repositoryURL + "docs/b.md#thrice"},
		{false, "a.go", `// "Twice" in docs/b.md, or docs/b.md, "Twice". See "Own".` + "\n// # Own\n"},
		{false, "docs/a.md", `See "Twice", or the guide under Twice. It runs under Linux, and says "Thrice".`},
		{true, "a.go", `// "Thrice" in docs/b.md`},
		{true, "a.go", `// docs/b.md, "Thrice"`},
		{true, "docs/a.md", "# Thrice\n" + `"Thrice" in docs/b.md`},
		{true, "docs/a.md", `See the section "Thrice".`},
		{true, "a.yaml", "description: Replace it, see the operations guide under Rotation. Then restart."},
	} {
		files := tree{"docs": "", "docs/b.md": target, s.path: s.text}
		if got := files.brokenLinks(); (len(got) > 0) != s.broken {
			t.Errorf("broken: %v, got objections %q to %s:\n%s", s.broken, got, s.path, s.text)
		}
	}
}

// The type of each problem document is a URL into docs/guides/fencing.md, so that page needs an anchor for each.
func TestPagesFollowTheSource(t *testing.T) {
	declaration := regexp.MustCompile(`\{fencing\.Err\w+, "([a-z-]+)"`)
	problems := declaration.FindAllStringSubmatch(require.File(t, root, "fencing/httpfence/problem.go"), -1)
	if len(problems) == 0 {
		t.Error("found no problems in fencing/httpfence/problem.go: does this test still read it right?")
	}

	for _, p := range problems {
		if !strings.Contains(require.File(t, root, "docs/guides/fencing.md"), `<a id="`+p[1]+`">`) {
			t.Errorf("docs/guides/fencing.md has no anchor for the problem %s", p[1])
		}
	}
}

const repositoryURL = "https://github.com/fencelock/fencelock/blob/main/"

var (
	fencedBlock = regexp.MustCompile("(?ms)^ *```(\\w*).*?^ *```$")
	codeSpan    = regexp.MustCompile("`[^`\n]*`")
	link        = regexp.MustCompile(`(?m)(?:\]\(|^\[[^]]+\]: +|\b(?:src|href)=")([^\s)"]+)`)
	mention     = regexp.MustCompile(`\bdocs/[\w/-]+\.md(#[\w-]+)?`)
	heading     = regexp.MustCompile(`(?m)^#+ (.*)`)
	htmlAnchor  = regexp.MustCompile(`<a id="([^"]+)"`)
	docHeading  = regexp.MustCompile(`(?m)^// # (.*)`)

	// namedHeadings are the ways in which a text names a heading without linking to it.
	namedHeadings = []*regexp.Regexp{
		regexp.MustCompile(`"(?P<title>[A-Z][^"\n]*)" in (?P<page>docs/[\w/-]+\.md)`),
		regexp.MustCompile(`(?P<page>docs/[\w/-]+\.md),? (?:under )?"(?P<title>[A-Z][^"\n]*)"`),
		regexp.MustCompile(`\b(?:[Ss]ee|under|section|heading) "(?P<title>[A-Z][a-z][^"\n]*)"`),
		regexp.MustCompile(`(?:guide|manual|\.md),? (?:under|section) (?P<title>[A-Z][\w ]*)`),
	}
)

// brokenLinks checks the links of pages, and the pages and headings that any file mentions. It does
// not follow links to other sites.
func (files tree) brokenLinks() (objections []string) {
	anchorsOf := map[string][]string{}
	for file, text := range files {
		if path.Ext(file) == ".md" {
			anchorsOf[file] = anchors(text)
			anchorsOf[anyPage] = append(anchorsOf[anyPage], anchorsOf[file]...)
		}
		for _, match := range docHeading.FindAllStringSubmatch(text, -1) {
			anchorsOf[anyPage] = append(anchorsOf[anyPage], strings.Map(anchorRune, match[1]))
		}
	}

	for _, file := range slices.Sorted(maps.Keys(files)) {
		for _, target := range targets(file, files[file]) {
			name, anchor, _ := strings.Cut(target, "#")
			name = path.Clean(name)
			if _, ok := files[name]; !ok {
				objections = append(objections, fmt.Sprintf("%s: there is no %s", file, name))
			} else if anchor != "" && !slices.Contains(anchorsOf[name], anchor) {
				objections = append(objections, fmt.Sprintf("%s: %s has no heading #%s", file, name, anchor))
			}
		}

		for _, title := range missingHeadings(files[file], anchorsOf) {
			objections = append(objections, fmt.Sprintf("%s: there is no heading %q", file, title))
		}
	}
	return objections
}

// anyPage is the key for the headings of all pages and package comments, for a text that does not name the page.
const anyPage = ""

// missingHeadings returns the headings that a text names and that do not exist.
func missingHeadings(text string, anchorsOf map[string][]string) (missing []string) {
	for _, pattern := range namedHeadings {
		for _, match := range pattern.FindAllStringSubmatch(text, -1) {
			title, page := match[pattern.SubexpIndex("title")], anyPage
			if i := pattern.SubexpIndex("page"); i >= 0 {
				page = match[i]
			}
			if !slices.Contains(anchorsOf[page], strings.Map(anchorRune, title)) {
				missing = append(missing, title)
			}
		}
	}
	return missing
}

// targets returns what a file refers to, as paths from the top of the tree with optional anchors.
func targets(file, text string) (found []string) {
	if path.Ext(file) != ".md" {
		return mention.FindAllString(text, -1)
	}

	prose := codeSpan.ReplaceAllString(fencedBlock.ReplaceAllString(text, ""), "")
	for _, match := range link.FindAllStringSubmatch(prose, -1) {
		target, absolute := strings.CutPrefix(match[1], repositoryURL)
		switch {
		case absolute:
			found = append(found, target)
		case strings.HasPrefix(target, "#"):
			found = append(found, file+target)
		case !strings.Contains(target, ":"):
			found = append(found, path.Dir(file)+"/"+target)
		}
	}
	return found
}

// anchors returns the anchors that GitHub gives a page.
func anchors(text string) (found []string) {
	prose := fencedBlock.ReplaceAllString(text, "")
	seen := map[string]int{}
	for _, match := range heading.FindAllStringSubmatch(prose, -1) {
		anchor := strings.Map(anchorRune, match[1])
		if n := seen[anchor]; n > 0 {
			found = append(found, fmt.Sprintf("%s-%d", anchor, n))
		} else {
			found = append(found, anchor)
		}
		seen[anchor]++
	}

	for _, match := range htmlAnchor.FindAllStringSubmatch(prose, -1) {
		found = append(found, match[1])
	}
	return found
}

func anchorRune(r rune) rune {
	switch {
	case r == ' ':
		return '-'
	case r == '-', r == '_', unicode.IsLetter(r), unicode.IsDigit(r):
		return unicode.ToLower(r)
	}
	return -1
}
