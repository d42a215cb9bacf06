//go:build long && unix

package demo

import (
	"encoding/json"
	"encoding/xml"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

var update = flag.Bool("update", false, "let TestJSONAndPicture write the README's two pictures")

func TestJSONAndPicture(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	page := filepath.Join(t.TempDir(), "page.html")
	out, err := demoCommand(dir, "-o", "json", "--html", page).Output()
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}

	var got Report
	if err := json.Unmarshal(out, &got); err != nil || got.Members != 3 || len(got.Cases) != 4 {
		t.Fatalf("got %s, %v, want 3 members and 4 cases", out, err)
	}

	html, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	pictures := strings.Split(string(html), "<svg")[1:]
	if len(pictures) != len(got.Cases) {
		t.Fatalf("%d pictures, want %d", len(pictures), len(got.Cases))
	}

	for i, s := range scenarios() {
		r := got.Cases[i]
		if r.Case != s.name || r.Fenced != s.fenced || r.UpdateLost == s.fenced || (r.StaleWrite == Refused) != s.fenced ||
			r.Tokens.B <= r.Tokens.A {
			t.Errorf("%s: got %+v", s, r)
		}

		svg, _, _ := strings.Cut(pictures[i], "</svg>")
		wantXML(t, "<svg"+svg+"</svg>")
		refusal := fmt.Sprintf(">fence is at %v<", r.Tokens.B)
		if strings.Contains(svg, refusal) != s.fenced || strings.Contains(svg, `<g class="lost">`) == s.fenced {
			t.Errorf("%s: the picture shows another outcome:\n%s", s, svg)
		}

		if *update && s.name == lateWriter {
			file := map[bool]string{false: "lost.svg", true: "kept.svg"}[s.fenced]
			if err := os.WriteFile("../../../docs/images/"+file, []byte("<svg"+svg+"</svg>\n"), 0o644); err != nil {
				t.Error(err)
			}
		}
	}

	wantEmpty(t, dir)
}

func wantXML(t *testing.T, text string) {
	t.Helper()
	for d := xml.NewDecoder(strings.NewReader(text)); ; {
		if _, err := d.Token(); errors.Is(err, io.EOF) {
			return
		} else if err != nil {
			t.Fatalf("the picture is no XML: %v", err)
		}
	}
}
