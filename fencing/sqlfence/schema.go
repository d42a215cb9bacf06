package sqlfence

import (
	"embed"
	"regexp"
	"strings"
)

//go:embed schema/*.sql
var schemas embed.FS

// statementEnd separates the statements of a file: a blank line, and then a line that is not indented.
var statementEnd = regexp.MustCompile(`;\n\n\S`)

// Schema returns the statements that create the fence's tables and functions, without
// final semicolons. They can be run again. "fencelock sql" prints them.
func (d Dialect) Schema() ([]string, error) {
	if err := d.validate(); err != nil {
		return nil, err
	}
	file, err := schemas.ReadFile("schema/" + string(d) + ".sql")
	if err != nil {
		return nil, err
	}
	var statements []string
	start := 0
	for _, end := range statementEnd.FindAllIndex(file, -1) {
		statements = append(statements, string(file[start:end[0]]))
		start = end[1] - 1
	}
	return append(statements, strings.TrimSuffix(string(file[start:]), ";\n")), nil
}
