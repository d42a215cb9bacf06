package diagnose

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/fencelock/fencelock/client/history"
)

// LabelsOf describes the labels of an event in one line that is safe to print, or returns "" if it has none.
// A name or value is quoted if it could be mistaken for several labels.
func LabelsOf(e history.Event) string {
	if len(e.Labels) == 0 && e.MoreLabels == 0 {
		return ""
	}
	word := func(text string) string {
		if quoted := strconv.Quote(text); quoted != `"`+text+`"` || strings.ContainsAny(text, " =") {
			return quoted
		}
		return text
	}

	parts := []string{"labels:"}
	for _, name := range slices.Sorted(maps.Keys(e.Labels)) {
		parts = append(parts, word(name)+"="+word(e.Labels[name]))
	}
	if e.MoreLabels > 0 {
		parts = append(parts, fmt.Sprintf("(%d not kept)", e.MoreLabels))
	}
	return strings.Join(parts, " ")
}
