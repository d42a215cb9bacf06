package locks

import (
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/history"
	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/internal/admin"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// awaitHistory runs "history" until its output matches, and returns the output. A slow member's answer may lack the newest events.
func awaitHistory(t *testing.T, c clitest.Caller, want string, args ...string) string {
	t.Helper()
	var last clitest.Result
	defer func() { t.Logf("history %q:\n%s%s", args, last.Stdout, last.Stderr) }()
	require.Eventually(t, clitest.Timeout, 100*time.Millisecond, "an output like "+want, func() bool {
		last = c.Run(append([]string{"history"}, args...)...)
		return last.Code == app.ExitOK && regexp.MustCompile(want).MatchString(last.Stdout)
	})
	return last.Stdout
}

func TestHistoryNamesAnUnreadableFile(t *testing.T) {
	t.Parallel()
	observed, logs := observer.New(zap.WarnLevel)
	members := clustertest.StartConfig(t, clustertest.Config{Edit: func(_ int, cfg *cluster.Config) { cfg.Logger = zap.New(observed) }})
	caller := clitest.At(members.Endpoints()...)
	spoil := func(i int) { // not even root can read a directory as a file
		require.NoError(t, os.MkdirAll(filepath.Join(members.Config(i).DataDir, "history", "20200101T000000.000Z-0.jsonl"), 0o700))
	}

	awaitHistory(t, caller, `^[^!]*$`)
	spoil(1)
	awaitHistory(t, caller, `^[^!]*! Showing only .* member m1 cannot read its history: .*-0\.jsonl[^!]*$`)
	require.Eventually(t, clitest.Timeout, 10*time.Millisecond, "a warning in the log", func() bool {
		return logs.FilterMessageSnippet("cannot read the history").Len() == 1
	})

	spoil(0)
	spoil(2)
	caller.Run("history").Want(t, app.ExitFailure, "read the history: member m", "cannot read its history: ")
}

func TestHistoryShowsAGrantAsOneRow(t *testing.T) {
	t.Parallel()
	members := clustertest.Start(t, 1)
	caller := clitest.At(members.Endpoints()...)
	operator := admin.New(admin.Config{Etcd: members.Client(t), Timeout: clitest.Timeout})
	space, _ := keys.NewSpace("")
	password := func() (string, error) { return "secret", nil }
	require.NoError(t, operator.Grant(t.Context(), "alice", space, "shop/", admin.ReadWrite, password))
	require.NoError(t, operator.Revoke(t.Context(), "alice", space, "shop/"))

	shown := awaitHistory(t, caller, `(?s)readwrite access to the prefix "shop/"\n.*revoked the access .* to the prefix "shop/"\n`)
	if strings.Contains(shown, "the keys from") {
		t.Errorf("got ranges of keys in the table:\n%s", shown)
	}

	lines := caller.Run("history", "-o", "json").Stdout
	if got, want := strings.Count(lines, "role-grant-permission"), len(space.Ranges("shop/")); got != want {
		t.Errorf("got %d grants in JSON, want %d", got, want)
	}

	rows := func(table string) []string {
		return regexp.MustCompile(`(?m)^.* the (role|user) .*$`).FindAllString(table, -1)
	}
	all := len(rows(shown))
	for limit := 1; limit <= all; limit++ {
		table := awaitHistory(t, caller, "revoked the access", "--event", "admin", "--limit", strconv.Itoa(limit))
		if got := len(rows(table)); got != limit || strings.Contains(table, "the keys from") {
			t.Errorf("got %d rows, want %d and no ranges of keys:\n%s", got, limit, table)
		}
	}
}

// The limit counts the holders at the start of the period too, and may fall between the events of one revision.
func TestHistoryPrintsAsManyRowsAsTheLimit(t *testing.T) {
	t.Parallel()
	members := clustertest.Start(t, 1)
	caller, c := clitest.At(members.Endpoints()...), clitest.NewClient(t, members.Endpoints())
	clitest.Lock(t, c, "job/kept1")
	clitest.Lock(t, c, "job/kept2")
	awaitHistory(t, caller, "job/kept2")
	since := time.Now().Format(time.RFC3339Nano)

	ending := clitest.NewClient(t, members.Endpoints())
	for _, name := range []string{"job/a", "job/b", "job/c"} {
		clitest.Lock(t, ending, name)
	}
	require.NoError(t, ending.Close()) // ends the three claims at once
	const all = 8                      // two holders, and two events for each other lock
	awaitHistory(t, caller, `(?s)(job/.*){8}`, "--since", since)

	for format, row := range map[string]string{"table": `job/.*`, "json": `"kind":.*`, "yaml": `kind: .*`} {
		rows := func(limit int, flags ...string) (found []string, warned bool) {
			r := caller.Run(append([]string{"history", "-o", format, "--limit", strconv.Itoa(limit)}, flags...)...)
			return regexp.MustCompile(row).FindAllString(r.Stdout, -1), strings.Contains(r.Stdout+r.Stderr, "Stopped at --limit")
		}

		for limit := 1; limit <= all+1; limit++ {
			got, warned := rows(limit, "--since", since)
			if len(got) != min(limit, all) || warned != (limit < all) {
				t.Errorf("%s, --limit %d: got %q, warning: %t; want %d rows, and a warning if some are missing",
					format, limit, got, warned, min(limit, all))
			}
		}
		if got, warned := rows(1, "--at", since); len(got) != 1 || !warned {
			t.Errorf("%s, --at with --limit 1: got %q, warning: %t; want one holder, and a warning", format, got, warned)
		}
	}

	short := caller.Run("history", "--limit", "1").Stdout
	if !strings.Contains(short, "so not all holders are shown") || strings.Contains(short, "longer prefix") {
		t.Errorf("--limit 1: got\n%swant a warning that the limit has left out holders", short)
	}

	// Whoever follows the warning's advice misses no event.
	whole := caller.Run("history", "-o", "json").Stdout
	for limit := 1; limit < all; limit++ {
		newest := caller.Run("history", "-o", "json", "--limit", strconv.Itoa(limit))
		until := regexp.MustCompile(`back to (\S+ \S+)`).FindStringSubmatch(newest.Stderr)
		if until == nil {
			t.Fatalf("--limit %d: got %q, want to be told how far back the output goes", limit, newest.Stderr)
		}

		both := caller.Run("history", "-o", "json", "--until", until[1]).Stdout + newest.Stdout
		for event := range strings.Lines(whole) {
			if !strings.Contains(both, event) {
				t.Errorf("--limit %d, and then --until %s: got\n%swant also\n%s", limit, until[1], both, event)
			}
		}
	}
}

func TestWatchNamesTheUser(t *testing.T) {
	for _, kind := range []history.Kind{history.Acquired, history.Released, history.Broken} {
		line := eventLine(history.Event{Kind: kind, Lock: "a", User: "alice"}, output.Screen{})
		if strings.Count(line, "by user alice") != 1 {
			t.Errorf("got %q, want it to name alice once", line)
		}
	}
}

func TestHistoryAt80Columns(t *testing.T) {
	at := func(minute int) time.Time { return time.Date(2026, 12, 25, 13, minute, 0, 0, time.UTC) }
	const token = 1798261091234567
	holder := history.Event{
		Kind: history.Held, Lock: "billing", Mode: "exclusive", Token: token, Owner: "ci-runner-7:4242", User: "ci", Acquired: at(-120),
	}
	broken := holder
	broken.Kind = history.Broken
	broken.Time = at(5)
	broken.User = "alice"
	broken.By = "laptop:77"
	broken.Reason = "hangs since noon"

	period := historyResult{zone: time.FixedZone("CET", 3600), query: history.Query{Name: "billing", Since: at(0)}, Result: history.Result{
		Since:   at(0),
		Holders: []history.Event{holder},
		Events: []history.Event{
			broken,
			{
				Time: at(9), Late: true, Kind: history.Acquired, Lock: "billing", Mode: "exclusive",
				Token: token + 4, Owner: "ci-runner-9:17",
			},
			{
				Time: at(11), Kind: history.Released, Acquired: at(9), AcquiredLate: true,
				Token: token + 4, Owner: "ci-runner-9:17", User: "root",
			},
		},
		Gaps:       []history.Event{{From: at(6), To: at(8)}},
		Unanswered: []string{"m2"},
	}}
	instant := period
	instant.query = history.Query{Since: at(7), Until: at(7)}
	instant.Events = nil
	holder.AcquiredLate = true
	instant.Holders = []history.Event{holder}

	for want, result := range map[string]historyResult{
		`History of billing on 2026-12-25 (CET):

TIME       EVENT     TOKEN             OWNER             USER   HELD FOR
14:00:00   held      1798261091234567  ci-runner-7:4242  ci     2h0m0s
14:05:00   broken    1798261091234567  ci-runner-7:4242  alice  2h5m0s
  broken by user alice (laptop:77): "hangs since noon"
<14:09:00  acquired  1798261091234571  ci-runner-9:17    -
14:11:00   released  1798261091234571  ci-runner-9:17    root   >2m0s

! No record from 2026-12-25 14:06:00 to 2026-12-25 14:08:00.
! No answer from m2; showing what the other members recorded.
"<" means at or before that time: the members recorded the event late.
Writes refused by other fences (SQL, Redis, files, services) are not recorded.
`: period,
		`The holders of all locks at 2026-12-25 14:07:00 CET are not known.
These were the holders before the gap:

LOCK      TOKEN              OWNER              USER   ACQUIRED
billing   1798261091234567   ci-runner-7:4242   ci     <2026-12-25 12:00:00

! No record from 2026-12-25 14:06:00 to 2026-12-25 14:08:00.
! No answer from m2; showing what the other members recorded.
"<" means at or before that time: the members recorded the event late.
`: instant,
	} {
		var rows strings.Builder
		result.Table(&rows)
		var screen strings.Builder
		require.NoError(t, output.Screen{Width: 80}.LayOut(&screen, rows.String()))
		if got := screen.String(); got != want {
			t.Errorf("got\n%s\nwant\n%s", got, want)
		}
	}
}

func TestHistoryMentionsOtherFencesOnlyWhereTheyMatter(t *testing.T) {
	for _, c := range []struct {
		event  history.Kind
		filter []history.Kind
		want   bool
	}{
		{history.Released, nil, false},
		{history.Expired, nil, true},
		{history.Expired, []history.Kind{history.Expired}, false},
		{history.Released, []history.Kind{history.Released, history.Refused}, true},
	} {
		r := historyResult{zone: time.UTC, query: history.Query{Kinds: c.filter}}
		r.Events = []history.Event{{Kind: c.event}}

		var table strings.Builder
		r.Table(&table)
		if got := strings.Contains(table.String(), "other fences"); got != c.want {
			t.Errorf("%s with the filter %v: got the note: %v, want %v", c.event, c.filter, got, c.want)
		}
	}
}

func TestHistoryDeniesEventsOnlyWhereItHasARecord(t *testing.T) {
	hour := func(h int) time.Time { return time.Date(2026, 12, 25, h, 0, 0, 0, time.UTC) }
	for want, gaps := range map[string][]history.Event{
		"has no events since 2026-12-25 01:00:00 UTC until 2026-12-25 09:00:00 UTC.": nil,
		"has no events since 2026-12-25 05:00:00 UTC until":                          {{To: hour(5)}},
		"UTC, but it has 1 gap.":                       {{From: hour(2), To: hour(3)}},
		"does not go back to 2026-12-25 09:00:00 UTC.": {{To: hour(10)}},
	} {
		r := historyResult{zone: time.UTC, query: history.Query{Since: hour(1), Until: hour(9)}, Result: history.Result{Gaps: gaps}}
		if got := r.noEvents("events"); !strings.Contains(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestHistoryNamesThePeriod(t *testing.T) {
	day := func(d int) time.Time { return time.Date(2026, 12, d, 9, 0, 0, 0, time.UTC) }
	found := history.Result{Since: day(1), Events: []history.Event{{Kind: history.Admin, Time: day(10)}}}
	for want, until := range map[string]time.Time{"from 2026-12-01 to 2026-12-25": {}, "from 2026-12-01 to 2026-12-20": day(20)} {
		var table strings.Builder
		historyResult{Result: found, query: history.Query{Since: day(1), Until: until}, zone: time.UTC, now: day(25)}.Table(&table)
		if got := table.String(); !strings.Contains(got, want) || !strings.Contains(got, "Dec 10 09:00:00") {
			t.Errorf("got %q, want %q and the event's date", got, want)
		}
	}
}

func TestHistoryTimes(t *testing.T) {
	now := time.Date(2026, 12, 25, 15, 0, 0, 0, time.FixedZone("CET", 3600))
	for text, want := range map[string]string{
		"2026-12-24 14:05":     "2026-12-24 13:05:00",
		"2026-12-24":           "2026-12-23 23:00:00",
		"14:05:07":             "2026-12-25 13:05:07",
		"2026-12-24T14:05:00Z": "2026-12-24 14:05:00",
		"90m":                  "2026-12-25 12:30:00",
		"3d":                   "2026-12-22 14:00:00",
		"16:00":                "is in the future",
		"yesterday":            "want a time such as",
	} {
		q, err := historyFlags{at: text, limit: 1}.query("", now)
		got := q.Until.UTC().Format(time.DateTime)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, want) {
			t.Errorf("--at %q: got %q, want %q", text, got, want)
		}
	}
}

// The same date for --since and --until looks like a whole day, but is an instant. With a filter, the answer
// for that instant would wrongly say that all locks were free.
func TestHistoryRefusesAnEmptyPeriod(t *testing.T) {
	flags := historyFlags{since: "2026-12-24", until: "2026-12-24", events: []string{"broken"}, limit: 1}
	now := time.Date(2026, 12, 25, 15, 0, 0, 0, time.UTC)
	if _, err := flags.query("", now); err == nil || !strings.Contains(err.Error(), "the same instant") {
		t.Errorf("got %v, want a refusal that names the same instant", err)
	}
}

func TestHistoryShowsLabels(t *testing.T) {
	t.Parallel()
	members := clustertest.Start(t, 1)
	caller := clitest.At(members.Endpoints()...)
	labels := map[string]string{"ticket": "INC-42", "why": "disk full\x1b", strings.Repeat("x", 2000): ""}
	c := clitest.NewClient(t, members.Endpoints())
	held := require.Must(c.Acquire(clitest.Context(t), "acct", client.Options{Labels: labels}))(t)

	line := regexp.QuoteMeta(`labels: ticket=INC-42 why="disk full\x1b" (1 not kept)`)
	awaitHistory(t, caller, line, "acct")
	awaitHistory(t, caller, line, "acct", "--at", "0s")
	awaitHistory(t, caller, `"labels":\{"ticket":"INC-42",.*"more_labels":1`, "acct", "-o", "json")
	awaitHistory(t, caller, `labels:\n +ticket: INC-42`, "acct", "-o", "yaml")

	require.NoError(t, c.Break(clitest.Context(t), held.Claim(), "it hangs"))
	awaitHistory(t, caller, `"it hangs", `+line, "acct", "--event", "broken")
}
