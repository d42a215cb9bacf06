package console

import (
	"cmp"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/fencelock/fencelock/cmd/internal/auth"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/shell"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// shownKeyBytes is how much of a key is shown until the viewer asks for its value.
const shownKeyBytes = 100

// recordTable is the data for the records on a lock's page.
type recordTable struct {
	Caption string
	Rows    []recordRow
	Notice  string        // why the records, or the value that the viewer has asked for, are missing
	Command string        // the shell command that lists all records
	Lookup  *recordLookup // nil if the viewer may not read records

	KeysLink string      // lists more keys; empty if there are none, or the page has them
	MoreKeys []recordRow // without sizes
	KeysCut  bool        // still more keys follow
}

// recordLookup is the data for the form that asks for a record by its key.
type recordLookup struct{ Name, Key string }

// recordRow is a record. Its key and value are quoted if they are not printable.
type recordRow struct {
	Key    string
	KeyCut bool
	Size   int    // in bytes
	Link   string // shows the value, or hides it again; empty if the key is not valid

	// These are set only for the record that the viewer has asked for.
	Value      string // an empty value is quoted
	ShownBytes int    // zero unless the value is cut
	Command    string // the shell command that prints a value that is cut, if the key can be typed
}

// recordTable reads the records of a lock for its page. It returns nil if there is nothing to say.
func (c *Console) recordTable(v *viewer, l lock) *recordTable {
	typed := v.FormValue("record")
	lookup := &recordLookup{Name: l.Name}
	if utf8.ValidString(typed) && !strings.ContainsFunc(typed, func(r rune) bool { return r != '\t' && !unicode.IsGraphic(r) }) {
		lookup.Key = typed // any other key is shown only in quotes
	}
	if l.Outage() {
		return &recordTable{Notice: "Records cannot be read during the outage.", Lookup: lookup}
	}

	asked := typed
	invalid := fencing.CheckKey(typed)
	if invalid != nil {
		asked = ""
	}
	list, err := c.recordsFor(v, l.Name, asked)
	switch {
	case auth.Refused(err):
		return &recordTable{Notice: "Your roles do not allow you to read this lock’s records."}
	case err != nil:
		return &recordTable{Notice: "The records could not be read: " + err.Error(), Lookup: lookup}
	}
	if len(v.revealed.records) > 0 {
		asked = v.revealed.records[0].key
	}

	// The record that the viewer has asked for stays on the page, even if new keys push it out of the list.
	records := slices.DeleteFunc(slices.Clone(list.records), func(r record) bool { return r.key == asked && asked != "" })
	records = append(records, v.revealed.records...)
	slices.SortFunc(records, func(a, b record) int { return cmp.Compare(a.key, b.key) })
	if len(records) == 0 && typed == "" {
		return nil
	}

	table := &recordTable{Command: shell.Command("kv list", []string{l.Name}, "--peek"), Lookup: lookup}
	if list.total > len(list.records) {
		table.Caption = "The first " + thousands(len(list.records)) + " of " + thousands(list.total) + ", sorted by key"
		if v.FormValue("keys") == "" {
			table.KeysLink = l.Link() + "&keys=1"
		} else if err := c.listMoreKeys(v.Context(), table, l, records); err != nil {
			table.Notice = "The other keys could not be read: " + err.Error()
		}
	}
	switch {
	case typed == "" || len(v.revealed.records) > 0:
	case invalid != nil:
		table.Notice = fmt.Sprintf("A key has at most %s bytes.", thousands(fencing.MaxKey))
	case diagnose.Trim(typed) == keys.RunKey:
		table.Notice = "This key is reserved for a job’s last run, which is not shown as a record."
	default:
		table.Notice = "The record " + strconv.Quote(typed) + " does not exist."
	}
	for _, r := range records {
		if asked != "" && r.key == asked {
			table.Rows = append(table.Rows, revealedRow(l, r))
		} else {
			table.Rows = append(table.Rows, listedRow(l, r))
		}
	}
	return table
}

func listedRow(l lock, r record) recordRow {
	shown := cut([]byte(r.key), shownKeyBytes)
	row := recordRow{Key: diagnose.Visible(shown), KeyCut: shown != r.key, Size: r.size}
	if fencing.CheckKey(r.key) == nil {
		row.Link = l.Link() + "&record=" + url.QueryEscape(r.key)
	}
	return row
}

func revealedRow(l lock, r record) recordRow {
	row := recordRow{Key: diagnose.Visible(r.key), Size: r.size, Link: l.Link(), Value: diagnose.Visible(r.value)}
	if len(r.value) < r.size {
		row.ShownBytes = len(r.value)
		if row.Key == r.key {
			row.Command = shell.Command("kv get", []string{l.Name, r.key}, "--peek")
		}
	}
	return row
}
