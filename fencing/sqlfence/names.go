package sqlfence

import (
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/fencelock/fencelock/fencing"
)

// maxIdentifier is PostgreSQL's limit, in bytes. PostgreSQL silently truncates longer
// names, so two tables could become one.
const maxIdentifier = 63

// checkTable accepts "table" and "schema.table".
func checkTable(name string) error {
	parts := strings.Split(name, ".")
	if len(parts) > 2 {
		return fmt.Errorf("table %q: want TABLE or SCHEMA.TABLE", name)
	}
	for _, part := range parts {
		if err := checkIdentifier(part); err != nil {
			return fmt.Errorf("table %q: %w", name, err)
		}
	}
	return nil
}

func checkIdentifier(name string) error {
	switch {
	case name == "":
		return errors.New("a name is empty")
	case len(name) > maxIdentifier:
		return fmt.Errorf("a name has %d bytes, at most %d are allowed", len(name), maxIdentifier)
	case strings.ContainsFunc(name, func(r rune) bool { return r < ' ' || r == 0x7f || strings.ContainsRune("\"`'\\$?", r) }):
		return errors.New("a name holds a quote, a backslash, one of $ and ?, or a control character")
	}
	return nil
}

// checkLiteral refuses a part of a lock's name that would need escaping in a string literal.
func checkLiteral(name string) error {
	if strings.ContainsAny(name, `'\`) {
		return fmt.Errorf("%w: %q contains a quote or a backslash", fencing.ErrInvalidName, name)
	}
	return nil
}

// ownSchema is the name of the fence's dedicated PostgreSQL schema.
const ownSchema = "fencelock"

// ownObject matches the name of a table or function in that schema.
var ownObject = regexp.MustCompile(`\bfencelock\.(\w)`)

// localize rewrites SQL for Config.Schema. In a schema that the fence shares with others, its names
// have a prefix, as they do in the other dialects: fencelock.advance becomes "app".fencelock_advance.
func (f *Fence) localize(sql string) string {
	if f.config.Schema == "" || f.config.Schema == ownSchema {
		return sql
	}
	sql = strings.ReplaceAll(sql, "name := '"+ownSchema+"'", "name := '"+f.config.Schema+"'")
	return ownObject.ReplaceAllString(sql, PostgreSQL.quote(f.config.Schema)+".fencelock_$1")
}

// quote returns "table" or "schema.table" as quoted identifiers of the dialect.
func (d Dialect) quote(table string) string {
	if schema, name, found := strings.Cut(table, "."); found {
		return d.quoteName(schema) + "." + d.quoteName(name)
	}
	return d.quoteName(table)
}

// quoteName returns a name that has passed checkIdentifier as one quoted identifier.
func (d Dialect) quoteName(name string) string {
	if d == MySQL {
		return "`" + name + "`"
	}
	return `"` + name + `"`
}

// postgresArray returns an array literal of strings, which must not need escaping.
func postgresArray(texts []string) string {
	if len(texts) == 0 {
		return "'{}'"
	}
	return "ARRAY['" + strings.Join(texts, "', '") + "']"
}
