package patch

import (
	"cmp"
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// Probes are the edits to this repository's own source. They call package probe, and move no line.
type Probes struct {
	Knobs []Knob
	Marks []Mark
}

// Knob is a constant that becomes a variable, so that a seed can choose its value. Other constants that
// are computed from it keep their values.
type Knob struct {
	Name     string
	File     string // the path relative to the repository root
	Constant string
	Type     string // the variable's type: an integer type or time.Duration
	Values   []int64
}

// Mark is a place in the source that counts how often it is reached. It is a comment on a line of its own, where a
// statement could be. It may end with a condition, which must have no side effects, and may go on the next line:
//
//	// sim:reached committer: a batch is full
//	// sim:reached committer: writes share a transaction; if len(batch) > 1
type Mark struct {
	Name string
	File string // the path relative to the repository root

	comment, condition string
}

var markComment = regexp.MustCompile(`(?m)^\t+// ?sim:reached (.+?)(?:;(?:\n\t+//)? if (.+))?\n`)

// FindMarks returns the marks in the Go files below root, except those in tests and hidden directories.
func FindMarks(root string) (marks []Mark, err error) {
	tree := os.DirFS(root)
	err = fs.WalkDir(tree, ".", func(file string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && file != "." && strings.HasPrefix(entry.Name(), "."):
			return fs.SkipDir
		case entry.IsDir() || !strings.HasSuffix(file, ".go") || strings.HasSuffix(file, "_test.go"):
			return nil
		}

		text, err := fs.ReadFile(tree, file)
		for _, match := range markComment.FindAllStringSubmatch(string(text), -1) {
			marks = append(marks, Mark{Name: match[1], File: file, comment: match[0], condition: match[2]})
		}
		return err
	})
	return marks, err
}

const probeImport = `; import simprobe "github.com/fencelock/fencelock/test/faults/sim/probe"`

// apply returns the edited texts, by the absolute paths of their files. mutant has files to read instead
// of the repository's. In a mutated file, a probe that does not fit is left out, and so is every mark with a
// condition, which might name a variable that is gone.
func (p Probes) apply(root string, mutant Overlay) (map[string][]byte, error) {
	texts := map[string]string{}
	var errs []error
	edit := func(name, file string, change func(text string, mutated bool) (string, error)) {
		path := filepath.Join(root, file)
		replacement, mutated := mutant.Replace[path]
		text, edited := texts[path]
		var err error
		if !edited {
			text, err = readWithImport(cmp.Or(replacement, path))
		}
		if err == nil {
			text, err = change(text, mutated)
		}

		switch {
		case err == nil:
			texts[path] = text
		case !mutated:
			errs = append(errs, fmt.Errorf("%q in %s: %w", name, file, err))
		}
	}

	for _, m := range p.Marks {
		edit(m.Name, m.File, m.insert)
	}
	for _, k := range p.Knobs {
		edit(k.Name, k.File, k.insert)
	}
	if errs != nil {
		return nil, fmt.Errorf("update these marks, or these knobs in test/faults/sim/knobs.go:\n%w",
			errors.Join(errs...))
	}

	files := map[string][]byte{}
	for path, text := range texts {
		files[path] = []byte(text)
	}
	return files, nil
}

// readWithImport returns the text of a Go file, with an import of package probe added.
func readWithImport(path string) (string, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return "", err
	}
	file, err := parser.ParseFile(token.NewFileSet(), path, text, parser.PackageClauseOnly)
	if err != nil {
		return "", err
	}

	end := file.Name.End() - file.FileStart
	return string(text[:end]) + probeImport + string(text[end:]), nil
}

func parse(text string) (*ast.File, error) {
	return parser.ParseFile(token.NewFileSet(), "", text, parser.SkipObjectResolution)
}

// insert replaces the mark's comment with a statement.
func (m Mark) insert(text string, mutated bool) (string, error) {
	if mutated && m.condition != "" {
		return "", errors.New("its condition may not compile")
	}

	statement := fmt.Sprintf("if %s { simprobe.Count(%q) }", cmp.Or(m.condition, "true"), m.Name)
	statement += strings.Repeat("\n", strings.Count(m.comment, "\n"))
	text = strings.Replace(text, "\n"+m.comment, "\n"+statement, 1)
	if _, err := parse(text); err != nil {
		return "", fmt.Errorf("no statement fits there: %w", err)
	}
	return text, nil
}

// insert renames the constant within all declarations of constants, and adds a variable with its name.
func (k Knob) insert(text string, _ bool) (string, error) {
	file, err := parse(text)
	if err != nil {
		return "", err
	}

	declared := false
	var ends []token.Pos
	for _, decl := range file.Decls {
		if constants, ok := decl.(*ast.GenDecl); !ok || constants.Tok != token.CONST {
			continue
		}
		for node := range ast.Preorder(decl) {
			switch node := node.(type) {
			case *ast.ValueSpec:
				declared = declared || slices.ContainsFunc(node.Names, func(name *ast.Ident) bool { return name.Name == k.Constant })
			case *ast.Ident:
				if node.Name == k.Constant {
					ends = append(ends, node.End()-file.FileStart)
				}
			}
		}
	}
	if !declared {
		return "", fmt.Errorf("there is no constant %s", k.Constant)
	}

	const suffix = "OfProduct"
	for _, end := range slices.Backward(ends) {
		text = text[:end] + suffix + text[end:]
	}
	return text + fmt.Sprintf("var %s = simprobe.Knob[%s](%q, %s)\n", k.Constant, k.Type, k.Name, k.Constant+suffix), nil
}
