package main

import (
	"strings"
	"testing"
)

func TestSurveyMarksWhatOutgrowsItsInput(t *testing.T) {
	usual := cost{client: 1, servers: 3, requests: 2, commits: 2, kilobytes: 5}
	for _, c := range []struct {
		name         string
		small, large cost
		input        float64
		want         string
	}{
		{"the same cost", usual, usual, 1, ""},
		{"in step with the input", usual.per(100), usual, 100, ""},
		{"at the margin", cost{requests: 3}, cost{requests: 60}, 10, ""},
		{"past the margin", cost{requests: 3}, cost{requests: 63}, 10, "requests ×21.0"},
		{"time moves to the client", usual, cost{client: 4}, 1, ""},
		{"time adds up", usual, cost{client: 5, servers: 5}, 1, "time ×2.5"},
		{"a crowd costs each caller", usual, cost{commits: 6, kilobytes: 190}, 1, "commits ×3.0, bytes ×38.0"},
		{"the members' own commits", cost{commits: 0.01}, cost{commits: 0.5}, 1, ""},
		{"from nothing", cost{}, cost{commits: 30}, 10, "commits ×30.0"},
	} {
		if got := strings.Join(outgrown(c.small, c.large, c.input), ", "); got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}
