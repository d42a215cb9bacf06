package patch

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
)

const sample = `package sample

const (
	limit = 3
	twice = 2 * limit
)

func f(n int) int {
	if n > limit {
		// sim:reached above
		return twice
	}
	// sim:reached zero; if n == 0
	// sim:reached one;
	// if n == 1
	// sim:reached below
	return n
}
`

var sampleKnob = Knob{Name: "the limit", File: "sample.go", Constant: "limit", Type: "int"}

// applyTo applies the marks in source, and the knobs, to sample.go. If mutant is not empty, it replaces that file.
func applyTo(t *testing.T, source, mutant string, knobs ...Knob) (string, error) {
	root := t.TempDir()
	path := filepath.Join(root, "sample.go")
	require.NoError(t, os.WriteFile(path, []byte(source), 0o600))

	overlay := Overlay{Replace: map[string]string{}}
	if mutant != "" {
		overlay.Replace[path] = filepath.Join(root, "mutant")
		require.NoError(t, os.WriteFile(overlay.Replace[path], []byte(mutant), 0o600))
	}

	texts, err := Probes{Knobs: knobs, Marks: require.Must(FindMarks(root))(t)}.apply(root, overlay)
	return string(texts[path]), err
}

func TestProbes(t *testing.T) {
	got, err := applyTo(t, sample, "", sampleKnob)
	require.NoError(t, err)

	want := "package sample" + probeImport + `

const (
	limitOfProduct = 3
	twice = 2 * limitOfProduct
)

func f(n int) int {
	if n > limit {
if true { simprobe.Count("above") }
		return twice
	}
if n == 0 { simprobe.Count("zero") }
if n == 1 { simprobe.Count("one") }

if true { simprobe.Count("below") }
	return n
}
var limit = simprobe.Knob[int]("the limit", limitOfProduct)
`
	if got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}

func TestProbesOnAMutant(t *testing.T) {
	mutant := strings.Replace(sample, "n > limit {\n\t\t// sim:reached above", "false {", 1)
	got, err := applyTo(t, sample, mutant, sampleKnob)
	require.NoError(t, err)

	for text, want := range map[string]bool{"if false {": true, `"below"`: true, `"the limit"`: true, `"above"`: false, `"zero"`: false} {
		if strings.Contains(got, text) != want {
			t.Errorf("contains %s: got %t, want %t:\n%s", text, !want, want, got)
		}
	}
}

func TestProbesThatDoNotFit(t *testing.T) {
	source := strings.Replace(sample, "\ttwice =", "\t// sim:reached no statement\n\ttwice =", 1)
	_, err := applyTo(t, source, "",
		Knob{Name: "renamed", File: "sample.go", Constant: "most"},
		Knob{Name: "moved", File: "other.go", Constant: "limit"})

	for _, want := range []string{
		`"renamed" in sample.go: there is no constant most`,
		`"no statement" in sample.go: no statement fits`,
		`"moved" in other.go: open `,
	} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
	}
}
