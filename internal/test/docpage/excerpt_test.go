package docpage

import "testing"

func TestIsExcerpt(t *testing.T) {
	const source = "func f() {\n\tif a {\n\t\tb()\n\t}\n\t// c()\n}\n"
	for text, want := range map[string]bool{
		source:               true,
		"if a {\n\tb()\n}\n": true,
		"if a {\n}\n":        false,
		"if a {\n\td()\n}\n": false,
		"if a {\nb()\n}\n":   false,
		"c()\n":              false,
		"func f()\n":         false,
	} {
		if got := isExcerpt(text, source); got != want {
			t.Errorf("%q: got %v, want %v", text, got, want)
		}
	}
}
