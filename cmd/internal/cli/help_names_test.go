//go:build long

package cli

import (
	"fmt"
	"go/scanner"
	"go/token"
	"html"
	"io/fs"
	"maps"
	"os"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/internal/test/require"
)

// Every command, flag and FENCELOCK_ variable that a page, a file in deploy/, a help text or a
// message names must exist. Headings are checked in test/rules.
//
// There is no list of exceptions. A flag that stands alone is taken to be fencelock's, so write
// another program's flag as code, after the name of that program: `pg_restore --no-acl`.
func TestNamesExist(t *testing.T) {
	t.Parallel()
	files := readTexts(t)
	known := newVocabulary(t, files)
	for _, file := range slices.Sorted(maps.Keys(files)) {
		for _, objection := range known.check(file, files[file]) {
			t.Errorf("%s: %s", file, objection)
		}
	}

	for _, s := range []struct{ file, text, want string }{
		{"a.md", "Raise `--quota`, or run `fencelock member add a:1 --wait 1m -o json` or `docker run --rm`.", ""},
		{"a.md", "```sh\nfencelock --user a lock b --try -- tar --zstd | curl --fail\nkubectl -n fencelock delete --all\n```", ""},
		{"a.md", "fencelock refuses it. Set `FENCELOCK_SERVER_QUOTA`, `FENCELOCK_HTTP` or any `FENCELOCK_CLIENT_*`.", ""},
		{"a.md", "1.5 MiB (`--max-request-bytes`)", "--max-request-bytes"},
		{"a.md", "Run `fencelock locks\n--quota 1`.", `"fencelock locks" has no flag --quota`},
		{"a.md", "Run `member add --quota 1`.", `"fencelock member add" has no flag --quota`},
		{"a.md", "Run `fencelock status -z`.", "no flag -z"},
		{"a.md", "Run `fencelock member evict`.", `"fencelock member evict"`},
		{"a.md", "```sh\na=$(A=b ./fencelock take c)\n```", `"fencelock take"`},
		{"a.md", "```sh\ndocker run --rm fencelock server \\\n  --try\n```", `"fencelock server" has no flag --try`},
		{"a.md", "    $ fencelock history --quota 1\n", "no flag --quota"},
		{"a.md", "Set `FENCELOCK_CLIENT_QUOTA`.", "FENCELOCK_CLIENT_QUOTA"},
		{"a.go", "package a // --comment\nconst a = `see \"fencelock alarm clear\", or raise --quota`", ""},
		{"a.go", `package a; const a = "raise --size"`, "--size"},
		{"a.go", `package a; const a = "see \"fencelock alarms --help\""`, `"fencelock alarms"`},
		{"a.go", "package a; const a = `Examples:\n  fencelock kv get g k --yes`", "no flag --yes"},
		{"a.html", "<style>a { --b: 0 }</style><code>fencelock locks --yes</code>", "no flag --yes"},
		{"deploy/a.yaml", "# Run \"useradd --system a\", and\n#   docker compose up --wait\n", ""},
		{"deploy/a.yaml", "args: [snapshot, save, a.db, --quota=1]", `"fencelock snapshot save" has no flag --quota`},
		{"deploy/a.yaml", "args:\n  - --pears=a:1", "--pears"},
		{"deploy/a.service", "ExecStart=/usr/bin/fencelock serve", `"fencelock serve"`},
		{"deploy/a.env", "#FENCELOCK_SERVER_PEER=a:1", "FENCELOCK_SERVER_PEER"},
		{"deploy/a.yaml", `description: "fencelock locks shows it. Raise --quota."`, ""},
		{"deploy/a.yaml", `description: "Run fencelock history --quota 1 to see it."`, "no flag --quota"},
		{"deploy/a.yaml", `description: "fencelock holders shows it."`, `"fencelock holders"`},
	} {
		got := known.check(s.file, s.text)
		if (s.want == "" && len(got) > 0) || (s.want != "" && (len(got) != 1 || !strings.Contains(got[0], s.want))) {
			t.Errorf("got objections %q, want %q, to %s:\n%s", got, s.want, s.file, s.text)
		}
	}
}

const top = "../../.."

// readTexts returns the pages, the files in deploy/ and the sources of the product, by their paths from the top of the tree.
func readTexts(t *testing.T) map[string]string {
	t.Helper()
	source := regexp.MustCompile(`\.(go|py|js|ts|sql|html|yaml)$`)
	forTests := regexp.MustCompile(`(^|/)(tests?|testdata)/|_test\.`)
	files := map[string]string{}
	err := fs.WalkDir(os.DirFS(top), ".", func(file string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && file != "." && (entry.Name()[0] == '.' || entry.Name() == "node_modules" || entry.Name() == "target"):
			return fs.SkipDir
		case !entry.Type().IsRegular(), file == "docs/reference/cli.md": // that page is generated from the help texts
		case strings.HasPrefix(file, "deploy/dist/") && path.Ext(file) == ".go": // it only runs other programs, to build a release
		case path.Ext(file) == ".md":
			files[file] = require.File(t, top, file)
		case !forTests.MatchString(file) && (source.MatchString(file) || strings.HasPrefix(file, "deploy/") || file == "Dockerfile"):
			files[file] = require.File(t, top, file)
		}
		return nil
	})
	require.NoError(t, err)
	return files
}

// vocabulary holds the names that exist.
type vocabulary struct {
	root      *cobra.Command
	flags     map[string]bool // of all commands
	variables []string
}

var (
	variableName = regexp.MustCompile(`\bFENCELOCK_[A-Z_]*`)
	// variableUse matches where a program reads or sets a variable that is not a setting.
	variableUse = regexp.MustCompile(`(?:"|process\.env\.)(FENCELOCK_[A-Z_]+)(?:=?"|\s*$| \|\|)|\$\{(FENCELOCK_[A-Z_]+):-`)
)

func newVocabulary(t *testing.T, files map[string]string) vocabulary {
	t.Helper()
	v := vocabulary{root: newRootCommand(&app.App{}), flags: map[string]bool{}, variables: []string{config.FileVariable}}
	v.root.InitDefaultHelpCmd()
	v.addFlags(v.root)

	defaults, err := config.Load(config.Sources{})
	require.NoError(t, err)
	for _, setting := range defaults.Settings {
		v.variables = append(v.variables, setting.Variable)
	}

	files = maps.Clone(files)
	files["rig.go"] = require.File(t, top, "test/integration/clients/rig.go") // it sets the variables that its README names
	for file, text := range files {
		for _, match := range variableUse.FindAllStringSubmatch(text, -1) {
			if path.Ext(file) != ".md" && (match[2] != "" || !strings.HasPrefix(file, "deploy/")) {
				v.variables = append(v.variables, match[1]+match[2])
			}
		}
	}
	return v
}

func (v vocabulary) addFlags(cmd *cobra.Command) {
	cmd.InitDefaultHelpFlag() // this also adds the inherited flags to cmd.Flags
	cmd.Flags().VisitAll(func(flag *pflag.Flag) { v.flags[flag.Name] = true })
	for _, below := range cmd.Commands() {
		v.addFlags(below)
	}
}

// check returns an objection for each name in a file that does not exist.
func (v vocabulary) check(file, text string) (objections []string) {
	for _, p := range passages(file, text) {
		for _, name := range variableName.FindAllString(p.text, -1) {
			matches := func(known string) bool {
				return known == name || (strings.HasSuffix(name, "_") && strings.HasPrefix(known, name))
			}
			if !slices.ContainsFunc(v.variables, matches) {
				objections = append(objections, "nothing reads or sets the variable "+name)
			}
		}

		for _, clause := range separators[p.kind].Split(p.text, -1) {
			for _, objection := range v.checkClause(word.FindAllString(clause, -1), p.kind) {
				objections = append(objections, fmt.Sprintf("%s, in: %.100s", objection, strings.TrimSpace(clause)))
			}
		}
	}
	return objections
}

var (
	punctuation = regexp.MustCompile(`[|;()]| -- |[.,:](\s|$)`)
	separators  = map[passageKind]*regexp.Regexp{prose: punctuation, alert: punctuation, code: regexp.MustCompile(`[|;()]|&&| -- `)}
	word        = regexp.MustCompile(`"[^"]* [^"]*"|'[^']* [^']*'|[^\s,"'\[\]]+`)
	flagWord    = regexp.MustCompile(`^--([a-z][a-z0-9-]*[a-z0-9])(=|$)|^-([a-zA-Z])$`)
	plainWord   = regexp.MustCompile(`^[a-z]+$`)
	programWord = regexp.MustCompile(`^(\w+=\S*/|\S*(\.|bin|cmd)/)?fencelock$`)
	preamble    = regexp.MustCompile(`^([$-]|\w+=\S*|if|until|while|do|then|exec|sudo|args:|command:|CMD)$`)
)

// checkClause checks one shell command, or one part of a sentence.
func (v vocabulary) checkClause(words []string, kind passageKind) (objections []string) {
	var cmd *cobra.Command // the command that the next flag belongs to, if the text shows it
	first := true          // no word has been seen yet, other than a preamble such as "sudo"
	named := false         // the clause has named the program fencelock
	foreign := false       // the clause runs another program

	for i, w := range words {
		next := ""
		if i+1 < len(words) {
			next = words[i+1]
		}
		isValue := i > 0 && flagWord.MatchString(words[i-1])

		switch flag := flagWord.FindStringSubmatch(w); {
		case flag != nil && cmd != nil:
			if cmd.Flags().Lookup(flag[1]) == nil && cmd.Flags().ShorthandLookup(flag[3]) == nil {
				objections = append(objections, fmt.Sprintf("%q has no flag %s", cmd.CommandPath(), w))
			}
		case flag != nil:
			if !foreign && flag[1] != "" && !v.flags[flag[1]] {
				objections = append(objections, "no command has the flag "+w+" (if it is another program's, name that program)")
			}
		case programWord.MatchString(w) &&
			(subcommand(v.root, next) != nil || (first && kind == code) || kind == alert):
			cmd, named = v.root, true
		case first && preamble.MatchString(w):
			continue
		case first && kind == code && subcommand(v.root, w) != nil:
			cmd = subcommand(v.root, w)
		case cmd == nil:
			foreign = foreign || (first && kind == code)
		case subcommand(cmd, w) != nil:
			cmd = subcommand(cmd, w)
		case cmd == v.root && !isValue && !plainWord.MatchString(w): // as in "fencelock FL007" or "fencelock COMMAND"
			cmd = nil
		case isValue || !plainWord.MatchString(w): // an argument
		case named && cmd.HasSubCommands() && (kind != prose || cmd == v.root):
			return append(objections, fmt.Sprintf("there is no command %q", cmd.CommandPath()+" "+w))
		case kind != code: // the sentence continues
			cmd = nil
		}
		first = false
	}
	return objections
}

func subcommand(cmd *cobra.Command, name string) *cobra.Command {
	for _, below := range cmd.Commands() {
		if below.Name() == name || below.HasAlias(name) {
			return below
		}
	}
	return nil
}

// A passage is a stretch of a file that is either all prose or all code.
type passage struct {
	kind passageKind
	text string
}

type passageKind int

const (
	prose passageKind = iota
	alert             // prose in which the word after "fencelock" is always a command
	code              // a command line
)

var (
	fencedBlock  = regexp.MustCompile("(?ms)^ *```(\\w*)\n(.*?)^ *```$")
	markdownCode = regexp.MustCompile("`([^`]+)`|(?m)^ {4,}\\$ (.*)")
	quotedCode   = regexp.MustCompile("`([^`\n]+)`|\"([^\"\n]+)\"|<code>(.*?)</code>|(?m)^#? {2,}(\\S.*?)(?:  |$)")
	continuation = regexp.MustCompile(` *\\\n#? *`)
	styleElement = regexp.MustCompile(`(?s)<style>.*?</style>`)
	annotation   = regexp.MustCompile(`^\s*(?:description|summary): "?(.*?)"?$`)
)

// passages splits a file into prose and command lines. Of a Go file, it returns only the strings.
func passages(file, text string) (found []passage) {
	text = continuation.ReplaceAllString(text, " ")
	switch ext := path.Ext(file); {
	case ext == ".md":
		for _, block := range fencedBlock.FindAllStringSubmatch(text, -1) {
			if block[1] == "sh" {
				found = append(found, script(block[2])...)
			} else {
				found = append(found, sourceText(block[2])...)
			}
		}
		return append(found, split(fencedBlock.ReplaceAllString(text, ""), prose, markdownCode)...)
	case ext == ".go":
		for _, s := range goStrings(text) {
			found = append(found, split(s, prose, quotedCode)...)
		}
		return found
	case ext == ".html":
		return sourceText(html.UnescapeString(styleElement.ReplaceAllString(text, "")))
	case ext != ".json" && (strings.HasPrefix(file, "deploy/") || file == "Dockerfile"):
		return script(text)
	}
	return sourceText(text)
}

// script returns the passages of a shell script or a configuration file.
func script(text string) (found []passage) {
	for line := range strings.SplitSeq(text, "\n") {
		if match := annotation.FindStringSubmatch(line); match != nil {
			found = append(found, split(strings.ReplaceAll(match[1], `\"`, `"`), alert, quotedCode)...)
			continue
		}

		command, comment, _ := strings.Cut(" "+line, " #")
		found = append(found, passage{code, command})
		found = append(found, split("#"+comment, prose, quotedCode)...)
	}
	return found
}

var sourceCode = regexp.MustCompile("`([^`\n]+)`|\"(fencelock [a-z]+ [^\"\n]*--[^\"\n]+)\"|<code>(.*?)</code>")

// sourceText returns the passages of a file in any other language, where neither quotes nor indentation mark a command.
func sourceText(text string) []passage { return split(text, prose, sourceCode) }

// split separates the code that a pattern's groups match from the text around it.
func split(text string, kind passageKind, pattern *regexp.Regexp) (found []passage) {
	for _, match := range pattern.FindAllStringSubmatch(text, -1) {
		found = append(found, passage{code, strings.Join(match[1:], "")})
	}
	return append(found, passage{kind, pattern.ReplaceAllString(text, ";")})
}

// goStrings returns the values of the string literals in a Go file.
func goStrings(text string) (found []string) {
	var s scanner.Scanner
	s.Init(token.NewFileSet().AddFile("", -1, len(text)), []byte(text), nil, 0)
	for {
		switch _, kind, literal := s.Scan(); kind {
		case token.EOF:
			return found
		case token.STRING:
			value, _ := strconv.Unquote(literal)
			found = append(found, value)
		}
	}
}
