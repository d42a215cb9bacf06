package cli

import (
	"fmt"
	"regexp"
	"strings"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/cmd/internal/cli/output"
)

// helpWidth is the width of help texts in columns, also in a pipe, which mostly leads to a pager.
const helpWidth = 80

// printHelp prints what cobra would, wrapped.
func printHelp(cmd *cobra.Command, _ []string) {
	fmt.Fprint(cmd.OutOrStdout(), fillParagraphs(description(cmd))+"\n\n"+wrapLines(cmd.UsageString()))
}

func description(cmd *cobra.Command) string {
	if cmd.Long != "" {
		return cmd.Long
	}
	return cmd.Short
}

// fillParagraphs joins the lines of each paragraph and wraps them anew. Indented lines are not joined.
func fillParagraphs(text string) string {
	isProse := func(line string) bool { return line != "" && line[0] != ' ' }
	var lines []string
	for line := range strings.SplitSeq(strings.TrimSpace(text), "\n") {
		if last := len(lines) - 1; last >= 0 && isProse(lines[last]) && isProse(line) {
			lines[last] += " " + line
		} else {
			lines = append(lines, line)
		}
	}
	return wrapLines(strings.Join(lines, "\n"))
}

// firstColumn matches the flag, command or term at the start of an indented line, up to its explanation.
var firstColumn = regexp.MustCompile(`^ +\S.*?  +`)

// wrapLines wraps each line by itself. An explanation stays in its column, and an example stays on one line.
func wrapLines(text string) string {
	lines := strings.Split(text, "\n")
	for i, line := range lines {
		indent := len(line) - len(strings.TrimLeft(line, " "))
		switch term := firstColumn.FindString(line); {
		case term != "" && !strings.Contains(term, "fencelock "):
			explanation := output.Wrap(line[len(term):], max(helpWidth-len(term), helpWidth/4), 0)
			lines[i] = term + strings.ReplaceAll(explanation, "\n", "\n"+strings.Repeat(" ", len(term)))
		case indent == 0 || !strings.Contains(line, "fencelock "):
			lines[i] = output.Wrap(line, helpWidth, indent)
		}
	}
	return strings.Join(lines, "\n")
}
