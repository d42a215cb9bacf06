package s3fence

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"unicode/utf8"
)

// errOpenScalar is the error for data that nothing can follow without changing what it means.
var errOpenScalar = errors.New("the data ends in a YAML block scalar with \"+\" and without a final newline, so the fence's " +
	"blank lines would change its value: end the data with a newline, or use NewLarge")

// documentEnd ends a YAML document. It is needed where even a comment would be part of a scalar.
const documentEnd = "... "

// closeScalar returns the data, followed by a comment if the mark's blank lines would otherwise become
// part of a YAML block scalar. If the scalar keeps blank lines and no comment can follow it, it returns
// the data and errOpenScalar. Other scalars are never refused, because much text merely resembles them.
func closeScalar(data []byte) ([]byte, error) {
	scalar, found := finalScalar(data)
	switch {
	case len(cutClosing(data)) < len(data): // the data's own last line must not be taken for ours
	case !found || !scalar.absorbsMark():
		return data, nil
	case bytes.HasSuffix(data, []byte("\n")):
	case scalar.keeps:
		return data, errOpenScalar
	default:
		return data, nil
	}

	closed := bytes.Clone(data)
	if found && scalar.parent < 0 {
		closed = append(closed, documentEnd...)
	}
	return append(closed, closingComment(data)...), nil
}

// cutClosing undoes closeScalar.
func cutClosing(closed []byte) []byte {
	start := bytes.LastIndexByte(bytes.TrimSuffix(closed, []byte("\n")), '\n') + 1
	data, line := closed[:start], bytes.TrimPrefix(closed[start:], []byte(documentEnd))
	if bytes.HasPrefix(line, []byte("#")) && string(line) == closingComment(data) {
		return data
	}
	return closed
}

// closingComment identifies itself by a digest of the data. A flag in the mark would not do, because a program
// that does not know the comment takes it for data, and writes it back with a mark of its own.
func closingComment(data []byte) string {
	sum := sha256.Sum256(data)
	return fmt.Sprintf("# s3fence %x\n", sum[:8])
}

// blockScalar describes a YAML block scalar, as far as it has been read. See section 8.1 of YAML 1.2.
type blockScalar struct {
	parent int  // the indentation of the parent node, or -1 if the scalar is the whole document
	indent int  // the indentation of the text, or -1 if that is not known yet
	keeps  bool // "+": blank lines at the end are part of the value
	marked bool // the header follows "---" on the same line
}

// absorbsMark reports whether the mark would become part of the value. Without indentation, its spaces would be text.
// But without "---", such a scalar is more likely a quotation in Markdown, or a row of a table.
func (s blockScalar) absorbsMark() bool {
	return s.keeps || (s.indent == 0 && s.marked)
}

// take reports whether line belongs to the scalar.
func (s *blockScalar) take(line string) bool {
	text := strings.TrimRight(line, "\r\n")
	indent := len(text) - len(strings.TrimLeft(text, " "))
	if indent < len(text) {
		if s.indent < 0 {
			s.indent = max(indent, s.parent+1)
		}
		if indent < s.indent || documentMarker.MatchString(text) {
			return false
		}
	}
	return true
}

var (
	documentMarker = regexp.MustCompile(`^(?:---|\.\.\.)(?:\s+|$)`)

	// scalarHeader matches a line that begins a block scalar.
	scalarHeader = regexp.MustCompile(`^( *(?:[-?:] +)*)` + // the indentation, and the dashes of sequences
		`((?:"(?:[^"\\]|\\.)*"|'(?:[^']|'')*'|[^\s"'#{\[](?:[^:#]|:\S|\S#)*)\s*:\s+)?` + // a key
		`(?:[!&]\S*\s+)*` + // a tag and an anchor
		`[|>]([-+1-9]{0,2})(?:\s+#.*)?\s*$`)
)

// finalScalar returns the block scalar in which the data ends, if the data looks like YAML.
func finalScalar(data []byte) (scalar blockScalar, found bool) {
	if !bytes.ContainsAny(data, "|>") || !utf8.Valid(data) || json.Valid(data) {
		return scalar, false
	}

	atRoot := true
	for line := range strings.Lines(strings.TrimPrefix(string(data), "\ufeff")) {
		if found && scalar.take(line) {
			continue
		}
		marker := documentMarker.FindString(line)
		if marker != "" {
			line = line[len(marker):]
			atRoot = true
		}

		scalar, found = parseHeader(line, atRoot)
		scalar.marked = marker != ""
		if text := strings.TrimSpace(line); text != "" && text[0] != '#' {
			atRoot = false
		}
	}
	return scalar, found
}

// hasIndicator reports whether a word of line could be a scalar's indicator. It spares XML and CSV the slow scalarHeader.
func hasIndicator(line string) bool {
	for word := range strings.FieldsSeq(line) {
		if len(word) <= len("|+1") && (word[0] == '|' || word[0] == '>') {
			return true
		}
	}
	return false
}

// parseHeader returns the block scalar that line begins. atRoot says that the line is the first of its document.
func parseHeader(line string, atRoot bool) (blockScalar, bool) {
	if !hasIndicator(line) {
		return blockScalar{}, false
	}
	parts := scalarHeader.FindStringSubmatch(line)
	if parts == nil {
		return blockScalar{}, false
	}

	before, key, indicators := parts[1], parts[2], parts[3]
	s := blockScalar{indent: -1, keeps: strings.Contains(indicators, "+")}
	switch dashes := strings.TrimRight(before, " "); {
	case key != "":
		s.parent = len(before)
	case dashes != "":
		s.parent = len(dashes) - 1
	case atRoot:
		s.parent = -1
	}
	if digit := strings.Trim(indicators, "+-"); digit != "" {
		s.indent = s.parent + int(digit[0]-'0')
	}
	return s, true
}
