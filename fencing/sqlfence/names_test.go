package sqlfence_test

import (
	"strings"
	"testing"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/texts"
)

// Names are never escaped, so whatever could end an identifier or a literal must be refused, wherever it stands.
func TestNoNameEndsItsQuotes(t *testing.T) {
	for dialect := range drivers {
		f := require.Must(sqlfence.New(sqlfence.Config{Dialect: dialect}))(t)
		for _, name := range texts.All(3, "a", "'", `"`, "`", `\`, "$", "?", "\x00") {
			check := func(p sqlfence.Protection, want bool) {
				if _, err := f.ProtectSQL(p); (err == nil) != want {
					t.Fatalf("%s, %#v: got %v, want it accepted: %t", dialect, p, err, want)
				}
			}

			plain := strings.Trim(name, "a") == ""
			check(sqlfence.Protection{Table: name, Guard: "g"}, plain)
			check(sqlfence.Protection{Table: name + ".t", Guard: "g"}, plain && dialect != sqlfence.SQLite)
			check(sqlfence.Protection{Table: "s." + name, Guard: "g"}, plain && dialect != sqlfence.SQLite)
			check(sqlfence.Protection{Table: "t", Column: name}, plain)
			check(sqlfence.Protection{Table: "t", Column: "c", Only: []string{"d", name}}, plain)
			check(sqlfence.Protection{Table: "t", Guard: "g", Only: []string{name}}, plain)
			check(sqlfence.Protection{Table: "t", Guard: name}, !strings.ContainsAny(name, "'\\\x00"))
		}
	}
}

func TestNoTableEndsACommentInMySQL(t *testing.T) {
	f := require.Must(sqlfence.New(sqlfence.Config{Dialect: sqlfence.MySQL}))(t)
	for _, table := range texts.All(3, "a", "/", "*", ".a") {
		statements, _ := f.ProtectSQL(sqlfence.Protection{Table: table, Guard: guard}) // none if the name is refused
		for _, statement := range statements {
			comments := strings.Count(statement, "/*!80000 ") + strings.Count(statement, "/*M! ")
			if strings.HasPrefix(statement, "/*") && strings.Count(statement, "/*")+strings.Count(statement, "*/") != 2*comments {
				t.Fatalf("%q: got %s, want at most one comment for each server", table, statement)
			}
		}
	}
}

// These names have all the punctuation that is allowed, and what looks like a comment or a placeholder.
func TestProtectQuotesEveryName(t *testing.T) {
	eachBank(t, func(b *bank) {
		quote := func(name string) string {
			if b.dialect == sqlfence.MySQL {
				return "`" + name + "`"
			}
			return `"` + name + `"`
		}

		for _, name := range []string{"Order", "é !#%&()*+,-/:;<=>@[]^_{|}~", "%s %I @table @name @lock -- x"} {
			p := sqlfence.Protection{Table: name, Column: name, Only: []string{"*/./*" + name}}
			p.Guard = strings.ReplaceAll(name, "#", "") + "\"`$1?fencelock.a/"
			table, column := quote(p.Table), quote(p.Only[0])
			b.exec(b, "CREATE TABLE "+table+" ("+quote(p.Column)+" INT, "+column+" INT)", "INSERT INTO "+table+" VALUES (7, 0)")
			update := "UPDATE " + table + " SET " + column + " = " + column + " + 1"

			b.protect(p)
			b.wantRefused(update, b.unfenced(update))
			lock := p.Guard + "7"
			ctx := fencing.NewContext(b.Context(), fencing.Sequencer{Lock: lock, Token: 33})
			b.wantAdmitted(b.fence.Do(ctx, b, lock, execAll(update)))

			b.wantAdmitted(b.fence.Unprotect(b.Context(), b, p.Table))
			b.wantAdmitted(b.unfenced(update))
		}
	})
}

// If two tables shared the name of a trigger, protecting one would drop the protection of the other.
func TestTablesDoNotShareTriggers(t *testing.T) {
	f := require.Must(sqlfence.New(sqlfence.Config{Dialect: sqlfence.SQLite}))(t)
	tables := texts.All(3, "a", "_", "-", " ", "_update", "fencelock_")
	for n := range 62 {
		padding := strings.Repeat("t", n)
		tables = append(tables, padding+"é", padding+"è", "é"+padding, "è"+padding)
	}

	triggers := texts.Distinct[string]{}
	for _, table := range tables {
		own := map[string]bool{}
		for _, statement := range require.Must(f.ProtectSQL(sqlfence.Protection{Table: table, Guard: guard}))(t) {
			if quoted, ok := strings.CutPrefix(statement, "DROP TRIGGER IF EXISTS "); ok && len(quoted) <= 63+len(`""`) {
				triggers.Add(t, table, quoted)
				own[quoted] = true
			}
		}
		if len(own) != 5 {
			t.Fatalf("%q: got the triggers %v, want five with names of up to 63 bytes", table, own)
		}
	}
}

// A collation must not make two locks one. The tokens fall, so a fence that two names shared would refuse the second.
func TestLocksDoNotShareAFence(t *testing.T) {
	eachDialect(t, func(t *testing.T, db *database) {
		f := db.fence(t, sqlfence.Config{})
		names := texts.Alike()
		for i, name := range names {
			ctx := fencing.NewContext(t.Context(), fencing.Sequencer{Lock: name, Token: fencing.Token(len(names) - i)})
			require.NoError(t, f.Do(ctx, db, name, execAll()))
		}
	})
}
