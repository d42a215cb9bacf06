package sqlfence

import (
	"fmt"
	"strings"
	"unicode"
)

// In MariaDB and MySQL, a protected table checks each write twice:
//
//   - before the change, because a stored function or a trigger that catches an error keeps what the failed statement has written;
//   - after it, because only then is the row as it will be stored. These triggers also keep the counts in the lock's row.
//
// For a write that needs no lock, a trigger makes no plain read, which would start the transaction's snapshot early.
// In MySQL, that includes reads of the catalog. Nor does it call a procedure, because dumps leave those out by default.

// mysqlTrigger is a trigger of a protected table.
type mysqlTrigger struct {
	suffix string // ends its name; without an underscore, with which the name could be that of another table's trigger
	timing string
	event  string
	body   string // "" if the protection has no such trigger
}

// unfinishedSuffix ends the name of the trigger in mysqlHoldInserts.
const unfinishedSuffix = "unfinished"

// mysqlTriggers returns the triggers of p, in the order in which they replace those of an earlier protection.
func mysqlTriggers(p Protection) []mysqlTrigger {
	var before, after []mysqlTrigger
	for _, w := range writes {
		before = append(before, mysqlTrigger{"pre" + w.event, "BEFORE", w.event, mysqlBody(p, w, false)})
		after = append(after, mysqlTrigger{w.event, "AFTER", w.event, mysqlBody(p, w, true)})
	}
	const version1Suffix = "inserted" // fencelock_inspect_table recognizes version 1 by this trigger, so it is dropped last
	return append(append(before, after...), mysqlTrigger{suffix: version1Suffix}, mysqlTrigger{suffix: unfinishedSuffix})
}

// mysqlBody returns the body of a trigger that runs before or after a write, or "".
func mysqlBody(p Protection, w write, after bool) string {
	if w.event == "DELETE" && p.FreeDeletes {
		return ""
	}

	_, table := splitTable(p.Table)
	entry := fmt.Sprintf("fencelock_protection WHERE table_name = %s AND guard = %s AND lock_column = %s",
		mysqlBytes(table), mysqlBytes(p.Guard), mysqlBytes(p.Column))
	counts := after && p.Column != "" && !p.FreeInserts

	check := func(row string) string {
		text := fmt.Sprintf(mysqlCheck, mysqlLock(p, row), w.event+" of "+table, mysqlMaxMessage-len(w.hint), w.hint)
		if after {
			text += mysqlShowWriter
		}
		return text
	}
	countMissing := func(change int) string {
		if !counts {
			return ""
		}
		return fmt.Sprintf(mysqlCountMissing, change, entry)
	}

	var body string
	switch {
	case w.event == "INSERT" && p.Column != "":
		var report string
		if counts {
			report = fmt.Sprintf(mysqlReport, mysqlLock(p, "NEW"))
		}
		body = fmt.Sprintf(mysqlAdmitKeyed, entry, table, p.Column, report) + check("NEW")
	case w.event == "INSERT":
		body = check("NEW")
	case w.event == "DELETE":
		body = check("OLD") + countMissing(+1)
	case p.Column == "":
		body = mysqlAdmitUnchanged(p) + check("OLD")
	default:
		body = mysqlAdmitUnchanged(p) + check("OLD") +
			mysqlAdmitIf("CAST(lock_name AS BINARY) = CAST("+mysqlLock(p, "NEW")+" AS BINARY)") +
			countMissing(+1) + check("NEW") + countMissing(-1)
	}
	return "guard_row: BEGIN\n" + mysqlDeclarations + body + "END"
}

const mysqlDeclarations = `    DECLARE lock_name, message VARCHAR(256) CHARACTER SET utf8mb4;
    DECLARE is_entered, is_keyed, is_unlisted BOOLEAN DEFAULT FALSE;
`

// mysqlMaxMessage is how many characters SIGNAL accepts.
const mysqlMaxMessage = 128

// inABlock is the end of a refusal's message in MySQL and SQLite, where passing the fence is not enough.
const inABlock = "through transaction() or Fence.Do"

// mysqlCheck is a format string that takes a lock's name, a description of the write, the length at which
// to cut a refusal, and a hint to append. It checks whether this connection has entered the fence, in two steps:
//
//  1. A plain read refuses most writes. It locks nothing, because the lock would outlast the
//     refusal, and no holder could find out which session to evict. schema/README.md lists the
//     settings under which InnoDB takes a lock anyway.
//  2. A locking read confirms the result: after a commit inside a block, a snapshot would not show
//     that another holder has passed since. The read never waits, because a row that another
//     session has locked cannot be ours.
const mysqlCheck = `    SET lock_name = LEFT(%s, 256);
    SELECT COUNT(*) INTO is_entered FROM fencelock_fence WHERE guard = CAST(lock_name AS BINARY) AND writer = CONNECTION_ID() AND entered;
    IF is_entered THEN
        SELECT COUNT(*) INTO is_entered FROM fencelock_fence
        WHERE guard = CAST(lock_name AS BINARY) AND writer = CONNECTION_ID() AND entered FOR UPDATE SKIP LOCKED;
    END IF;
    IF NOT is_entered THEN
        SET message = CONCAT(LEFT(CONCAT('fencelock: %s is refused: ',
            COALESCE(CONCAT('it needs the lock ', lock_name, ', ` + inABlock + `'), 'NULL has no lock')), %d), '%s');
        SIGNAL SQLSTATE '` + Unfenced + `' SET MESSAGE_TEXT = message;
    END IF;
`

// mysqlShowWriter shows fencelock_evict which session has the lock, even after a commit inside its block.
const mysqlShowWriter = `    UPDATE fencelock_fence SET passes = passes + 1 WHERE guard = CAST(lock_name AS BINARY);
`

// mysqlCountMissing is a format string that takes what to add to the number of a lock's missing rows, and the protection's row.
// It keeps that number in step with the holder's own writes, so that fencelock_leave notices a row that has another origin.
// A trigger cannot look for such a row itself: with a binary log of statements, its reads ignore the snapshot.
const mysqlCountMissing = `    UPDATE fencelock_fence SET missing = missing %+d WHERE guard = CAST(lock_name AS BINARY) AND missing > 0
    AND EXISTS (SELECT 1 FROM %s AND is_key);
`

// mysqlAdmitKeyed is a format string that takes the protection's row, a table, a column, and mysqlReport or "". It ends
// a trigger if the column is the primary key. Inserts share their lock on that row, so they do not wait for each other.
//
// A table that was restored by itself may have no such row, or no fence at all (error 1146). Only then is the catalog asked.
// A binary key that is not UTF-8 names no lock (error 1300).
const mysqlAdmitKeyed = `    BEGIN
        DECLARE CONTINUE HANDLER FOR NOT FOUND, 1146 SET is_keyed = NULL;
        DECLARE CONTINUE HANDLER FOR 1300 SET lock_name = NULL;
        SELECT is_key INTO is_keyed FROM %s LOCK IN SHARE MODE;
        IF is_keyed IS NULL THEN
            SELECT COUNT(*) INTO is_unlisted FROM fencelock_installation LOCK IN SHARE MODE;
            SELECT COUNT(*) = 1 AND MAX(column_name) = '%[3]s' INTO is_keyed FROM information_schema.statistics
            WHERE table_schema = DATABASE() AND table_name = '%[2]s' AND index_name = 'PRIMARY';
        END IF;
        IF is_keyed THEN
%[4]s            LEAVE guard_row;
        END IF;
    END;
`

// mysqlReport is a format string that takes a lock's name. It counts an insert in the lock's row, for fencelock_raise, so
// that an insert and a holder's transaction also wait for each other. Because passes stays as it is, nobody evicts the inserter.
//
// If there is no row, it creates one and deletes it again, which keeps the lock. Only an insert can do that: any search
// for a missing row would lock a gap, and with it other locks. The row stays if the fence is installed and does not list
// the table, because then no pass counts the table's missing rows.
const mysqlReport = `            SET lock_name = LEFT(%s, 256);
            IF LENGTH(lock_name) <= 255 THEN
                INSERT INTO fencelock_fence (guard, token, inserts) VALUES (lock_name, 1, is_unlisted) ON DUPLICATE KEY UPDATE
                    inserts = inserts + IF(entered AND writer = CONNECTION_ID(), 0, 1),
                    missing = missing - IF(entered AND writer = CONNECTION_ID() AND missing > 0, 1, 0);
                DELETE FROM fencelock_fence WHERE guard = CAST(lock_name AS BINARY) AND passes = 0 AND inserts = 0;
            END IF;
`

// mysqlAdmitUnchanged returns the statement that ends a trigger if an update changes no protected column, or "".
func mysqlAdmitUnchanged(p Protection) string {
	if len(p.Only) == 0 {
		return ""
	}

	// Comparing values may ignore case and trailing spaces, and comparing their text misses the last digits of a FLOAT.
	const format = "OLD.%[1]s <=> NEW.%[1]s AND CAST(OLD.%[1]s AS BINARY) <=> CAST(NEW.%[1]s AS BINARY)"
	var same []string
	for _, column := range p.columns() {
		same = append(same, fmt.Sprintf(format, MySQL.quoteName(column)))
	}
	return mysqlAdmitIf(strings.Join(same, "\n        AND "))
}

func mysqlAdmitIf(condition string) string {
	return "    IF " + condition + " THEN\n        LEAVE guard_row;\n    END IF;\n"
}

// mysqlLock returns the expression for the name of a row's lock, in UTF-8 whatever the column's character set is.
func mysqlLock(p Protection, row string) string {
	if p.Column == "" {
		return mysqlText(p.Guard)
	}
	return "CONCAT(" + mysqlText(p.Guard) + ", CONVERT(" + row + "." + MySQL.quoteName(p.Column) + " USING utf8mb4))"
}

// mysqlText returns an expression for a text in UTF-8.
func mysqlText(text string) string { return "CONVERT(" + mysqlBytes(text) + " USING utf8mb4)" }

// mysqlBytes returns a literal for a text that needs no escaping. It has the same bytes whatever the connection's character set is.
func mysqlBytes(text string) string {
	if strings.ContainsFunc(text, func(r rune) bool { return r > unicode.MaxASCII }) {
		return fmt.Sprintf("x'%x'", text)
	}
	return "'" + text + "'"
}
