//go:build long

package rules

import (
	"flag"
	"fmt"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
)

var update = flag.Bool("update", false, "rewrite "+apiFile+" from the code")

const (
	unstablePackages = "client/history cluster cluster/snapshot config fencing/s3fence fencing/s3fence/s3test"

	apiFile   = "docs/reference/api.txt"
	apiHeader = `# Every exported identifier of the public packages.
# These packages are not stable in 0.1, so any release may change them:
# ` + unstablePackages + `
# To update this file, run: go test -tags long ./test/rules -run TestAPI -update
`
)

// An export is one line of the API list.
type export struct {
	line     string
	internal []string // the types of internal packages that it names
}

// Each exported identifier is a promise to users, so adding one shows in a review.
func TestAPI(t *testing.T) {
	var api []export
	pkgs := loadPackages(t, publicPackages(t)...)
	for _, pkg := range pkgs {
		api = append(api, exportsOf(pkg)...)
	}

	file := filepath.Join(root, apiFile)
	if *update {
		require.NoError(t, os.WriteFile(file, []byte(apiHeader+strings.Join(sortedLines(api), "\n")+"\n"), 0o644))
	}

	t.Run("is listed", func(t *testing.T) {
		list, err := os.ReadFile(file)
		require.NoError(t, err)
		if diff := differences(string(list), api); len(diff) > 0 {
			t.Errorf("the code differs from %s:\n%s\nIf you mean to change the API, run: go test -tags long ./test/rules -run TestAPI -update",
				apiFile, strings.Join(diff, "\n"))
		}
	})

	t.Run("documents its aliases", func(t *testing.T) { // go doc does not follow them
		for _, pkg := range pkgs {
			for _, alias := range aliasesOf(pkg) {
				doc, err := exec.CommandContext(t.Context(), "go", "doc", pkg.Path(), alias).Output()
				require.NoError(t, err)
				member := regexp.MustCompile(`, (?:method \(\*?` + alias + `\)|type ` + alias + ` struct,) (\w+)`)
				for _, e := range exportsOf(pkg) {
					if m := member.FindStringSubmatch(e.line); m != nil && !strings.Contains(string(doc), "    "+m[1]) {
						t.Errorf("the doc comment of %s.%s does not list %s", pkg.Name(), alias, m[1])
					}
				}
			}
		}
	})

	t.Run("says which packages are unstable", func(t *testing.T) {
		for _, folder := range publicPackages(t) {
			got := strings.Contains(packageComment(t, folder), "not stable in 0.1")
			if want := slices.Contains(strings.Fields(unstablePackages), folder); got != want {
				t.Errorf("%s: its package comment calls it unstable: got %t, want %t", folder, got, want)
			}
		}
	})

	t.Run("names no internal type", func(t *testing.T) {
		for _, leak := range leaks(api) {
			t.Error(leak)
		}
	})
}

func TestAPIRulesRejectSamples(t *testing.T) {
	api := sampleAPI(t, `
		const C = 1
		var V, v error
		func F(name string, more ...int) error
		type I interface { M(); m() }
		type base struct { Promoted int }
		func (*base) Close() error
		type T struct { base; Field, field keys.Number }
		func (T) hidden()`)
	const list = `pkg sample, const C untyped int = 1
pkg sample, func F(string, ...int) error
pkg sample, method (*T) Close() error
pkg sample, method (I) M()
pkg sample, type I interface
pkg sample, type T struct
pkg sample, type T struct, Field keys.Number
pkg sample, type T struct, Promoted int
pkg sample, var V error
`

	if diff := differences(apiHeader+list, api); len(diff) != 0 {
		t.Errorf("got the differences %q, want none", diff)
	}

	for name, wrong := range map[string]string{
		"an addition":       strings.Replace(list, "pkg sample, var V error\n", "", 1),
		"a removal":         list + "pkg sample, var W error\n",
		"another signature": strings.Replace(list, "...int", "[]int", 1),
	} {
		if len(differences(wrong, api)) == 0 {
			t.Errorf("%s goes unnoticed", name)
		}
	}

	for source, want := range map[string]int{
		`func F(keys.Number)`:                                      1,
		`func F() map[string][]*keys.Number`:                       1,
		`var V func(keys.Number)`:                                  1,
		`const C = keys.Number(1)`:                                 1,
		`type A = keys.Number; func F(keys.Number)`:                0,
		`type A = []keys.Number`:                                   1,
		`type T []keys.Number`:                                     1,
		`type T struct { F keys.Number }`:                          1,
		`type T struct { keys.Number }`:                            1,
		`type T interface { M() keys.Number }`:                     1,
		`type T struct { t }; type t int; func (t) M(keys.Number)`: 1,
		`type T struct { f keys.Number }; func f(keys.Number)`:     0,
	} {
		if got := leaks(sampleAPI(t, source)); len(got) != want {
			t.Errorf("%s: got the objections %q, want %d", source, got, want)
		}
	}
}

// packageComment returns the doc comment of the package in a folder, on one line.
func packageComment(t *testing.T, folder string) string {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(root, folder, "*.go"))
	require.NoError(t, err)

	var words []string
	for _, name := range files {
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.PackageClauseOnly|parser.ParseComments)
		require.NoError(t, err)
		words = append(words, strings.Fields(file.Doc.Text())...)
	}
	return strings.Join(words, " ")
}

// differences compares the list with the code. A line that only the code has gets a plus, and one that only the list has gets a minus.
func differences(list string, api []export) (diff []string) {
	listed := strings.Split(strings.TrimSpace(strings.TrimPrefix(list, apiHeader)), "\n")
	exported := sortedLines(api)

	for _, line := range exported {
		if !slices.Contains(listed, line) {
			diff = append(diff, "+"+line)
		}
	}

	for _, line := range listed {
		if !slices.Contains(exported, line) {
			diff = append(diff, "-"+line)
		}
	}
	return diff
}

func sortedLines(api []export) (lines []string) {
	for _, e := range api {
		lines = append(lines, e.line)
	}
	slices.Sort(lines)
	return lines
}

func leaks(api []export) (found []string) {
	for _, e := range api {
		if len(e.internal) > 0 {
			found = append(found, fmt.Sprintf("%s: names %s, which a user cannot import", e.line, e.internal[0]))
		}
	}
	return found
}

// exportsOf lists the exported names of a package, and the methods and fields of its
// exported types, including those that are promoted from embedded types.
func exportsOf(pkg *types.Package) (api []export) {
	var internal []string // of the line that is being written
	published := aliasesOf(pkg)
	qualify := func(other *types.Package) string {
		if other == pkg {
			return ""
		}
		if isInternal(other.Path()) {
			return other.Path()
		}
		return other.Name()
	}
	text := func(t types.Type) string {
		return internalType.ReplaceAllStringFunc(types.TypeString(t, qualify), func(name string) string {
			if alias, ok := published[name]; ok {
				return alias
			}
			internal = append(internal, name)
			return path.Base(name)
		})
	}
	add := func(format string, args ...any) {
		line := "pkg " + strings.TrimPrefix(pkg.Path(), module+"/") + ", " + fmt.Sprintf(format, args...)
		api = append(api, export{line, internal})
		internal = nil
	}

	for _, name := range pkg.Scope().Names() {
		if !token.IsExported(name) {
			continue
		}
		switch obj := pkg.Scope().Lookup(name).(type) {
		case *types.Const:
			add("const %s %s = %s", name, text(obj.Type()), obj.Val())
		case *types.Var:
			add("var %s %s", name, text(obj.Type()))
		case *types.Func:
			add("func %s%s", name, signature(obj, text))
		case *types.TypeName:
			if obj.IsAlias() && published[types.Unalias(obj.Type()).String()] != name {
				add("type %s = %s", name, text(obj.Type().(*types.Alias).Rhs()))
				continue
			}
			switch underlying := obj.Type().Underlying().(type) {
			case *types.Struct:
				add("type %s struct", name)
				for _, field := range fields(underlying) {
					add("type %s struct, %s %s", name, field.Name(), text(field.Type()))
				}
			case *types.Interface:
				add("type %s interface", text(obj.Type()))
			default:
				add("type %s %s", text(obj.Type()), text(underlying))
			}

			for receiver, methods := range methodsByReceiver(obj) {
				for _, method := range methods {
					add("method (%s) %s%s", receiver, method.Name(), signature(method, text))
				}
			}
		}
	}
	return api
}

var internalType = regexp.MustCompile(regexp.QuoteMeta(module) + `[\w/]*/internal/[\w/]+\.\w+`)

// aliasesOf returns the internal types that a package publishes, each with the name of its alias. They
// count as the package's own, so their fields and methods are listed.
func aliasesOf(pkg *types.Package) map[string]string {
	aliases := map[string]string{}
	for _, name := range pkg.Scope().Names() {
		alias, ok := pkg.Scope().Lookup(name).Type().(*types.Alias)
		if !ok || !token.IsExported(name) || alias.Obj().Name() != name {
			continue
		}
		if target, ok := alias.Rhs().(*types.Named); ok && internalType.MatchString(target.String()) {
			aliases[target.String()] = name
		}
	}
	return aliases
}

// signature formats a function's signature without the names of its parameters, which are not part of the API.
func signature(f *types.Func, text func(types.Type) string) string {
	list := func(vars *types.Tuple) (texts []string) {
		for v := range vars.Variables() {
			texts = append(texts, text(v.Type()))
		}
		return texts
	}

	sig := f.Signature()
	params, results := list(sig.Params()), list(sig.Results())
	if sig.Variadic() {
		params[len(params)-1] = "..." + strings.TrimPrefix(params[len(params)-1], "[]")
	}
	s := "(" + strings.Join(params, ", ") + ")"

	var typeParams []string
	for p := range sig.TypeParams().TypeParams() {
		typeParams = append(typeParams, p.String()+" "+text(p.Constraint()))
	}
	if len(typeParams) > 0 {
		s = "[" + strings.Join(typeParams, ", ") + "]" + s
	}

	switch len(results) {
	case 0:
		return s
	case 1:
		return s + " " + results[0]
	default:
		return s + " (" + strings.Join(results, ", ") + ")"
	}
}

func fields(s *types.Struct) (exported []*types.Var) {
	for field := range s.Fields() {
		if field.Exported() {
			exported = append(exported, field)
		} else if embedded, ok := deref(field.Type()).Underlying().(*types.Struct); ok && field.Embedded() {
			exported = append(exported, fields(embedded)...)
		}
	}
	return exported
}

func deref(t types.Type) types.Type {
	if pointer, ok := t.(*types.Pointer); ok {
		return pointer.Elem()
	}
	return t
}

// methodsByReceiver returns the exported methods of "T" and of "*T". It leaves out those that
// are promoted from an exported field, since they are listed with that field's type.
func methodsByReceiver(name *types.TypeName) map[string][]*types.Func {
	methods := map[string][]*types.Func{}
	ofValue := types.NewMethodSet(name.Type())
	all := types.NewMethodSet(types.NewPointer(name.Type()))
	if types.IsInterface(name.Type()) {
		all = ofValue
	}

	for selection := range all.Methods() {
		method := selection.Obj().(*types.Func)
		if !method.Exported() {
			continue
		}
		if path := selection.Index(); len(path) > 1 && name.Type().Underlying().(*types.Struct).Field(path[0]).Exported() {
			continue
		}

		receiver := name.Name()
		if ofValue.Lookup(method.Pkg(), method.Name()) == nil {
			receiver = "*" + receiver
		}
		methods[receiver] = append(methods[receiver], method)
	}
	return methods
}

// loadPackages compiles packages of the module in dir, and reads their types.
func loadPackages(t *testing.T, names ...string) (pkgs []*types.Package) {
	t.Helper()
	list := exec.CommandContext(t.Context(), "go", "list", "-export", "-f", "{{.ImportPath}} {{.Export}}")
	for _, name := range names {
		list.Args = append(list.Args, "./"+name)
	}
	list.Dir, list.Stderr = root, os.Stderr
	out, err := list.Output()
	require.NoError(t, err)

	for line := range strings.Lines(string(out)) {
		path, file, _ := strings.Cut(strings.TrimSpace(line), " ")
		open := func(string) (io.ReadCloser, error) { return os.Open(file) }
		pkg, err := importer.ForCompiler(token.NewFileSet(), "gc", open).Import(path)
		require.NoError(t, err)
		pkgs = append(pkgs, pkg)
	}
	return pkgs
}

// sampleAPI returns the exports of some declarations, which may use the internal type keys.Number.
func sampleAPI(t *testing.T, declarations string) []export {
	t.Helper()
	check := func(path, source string, imported *types.Package) *types.Package {
		files := token.NewFileSet()
		file, err := parser.ParseFile(files, "sample.go", source, 0)
		require.NoError(t, err)
		config := types.Config{Importer: onePackage{imported}, IgnoreFuncBodies: true}
		pkg, err := config.Check(importPath(path), files, []*ast.File{file}, nil)
		require.NoError(t, err)
		return pkg
	}

	keys := check("./internal/wire/keys", "package keys; type Number int", nil)
	return exportsOf(check("./sample", `package sample; import "keys"; var _ keys.Number; `+declarations, keys))
}

// onePackage is an importer that answers every import with the same package.
type onePackage struct{ pkg *types.Package }

func (p onePackage) Import(string) (*types.Package, error) { return p.pkg, nil }
