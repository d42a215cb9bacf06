package locks

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/client/history"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/internal/input"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// historyFlags are the flags of "history".
type historyFlags struct {
	since, until, at string
	events           []string
	limit            int
}

// NewHistoryCommand returns "fencelock history".
func NewHistoryCommand(a *app.App) *cobra.Command {
	var flags historyFlags
	cmd := &cobra.Command{
		Use:   "history [NAME | PREFIX/]",
		Short: "Show who held a lock, and who broke it",
		Long: `Show the history of all locks and semaphores that you may read. Pass NAME to see only one
of them, or PREFIX/ to see those whose names begin with that prefix.

Members keep the history for 30 days by default, and breaks and administrative actions for
a year, space permitting. You can read it even without a quorum (a majority of the
members), although a login with a password requires one. The kinds of events are:

  acquired   the owner acquired the lock; the line shows up to 1 KiB of its labels
  held       the owner already held it at the start of the period, or after a gap
  released   the owner, or someone who had its sequencer, released the lock
  expired    its TTL ran out, or someone revoked its lease
  broken     someone broke it; the line shows who and why
  ended      another tool deleted it, or it ended while the store was full
  refused    the fenced key-value store refused a write with this token
  ran        a run of a scheduled job finished; the line shows its scheduled time
             and outcome
  admin      someone changed users, roles or members, took or restored a snapshot,
             or purged records; shown only if you omit NAME and PREFIX/

Administrative actions taken while the store is full appear once its alarm has been cleared.

Only the newest --limit events are shown, counting those of the kind "held". On a busy
cluster, they may cover just a few seconds. To find a rare event such as a break, use
--event: the limit then counts only the matching events.

A TIME can be "2026-12-25 14:05", "14:05" or "2026-12-25" in this machine's time zone, an
RFC 3339 timestamp, or a duration such as 90m or 3d, meaning that long ago. With "-o json",
each event is printed as one object per line.`,
		Example: `  fencelock history billing
  fencelock history --event broken --since 24h
  fencelock history --event admin --since 30d
  fencelock history billing --at "2026-12-25 14:05"
  fencelock history orders/ --since 2h -o json`,
		Args:   app.Args(0, 1, "at most NAME or PREFIX/"),
		PreRun: a.WarnOfVerb(`to see all events, run "fencelock history"`),
		RunE: app.Interruptible(func(cmd *cobra.Command, args []string) error {
			q, err := flags.query(strings.Join(args, ""), time.Now())
			if err != nil {
				return app.Usagef(cmd, "%v", err)
			}

			a.SaveMemory()
			return a.WithClient(cmd, func(c *app.Client, cfg config.Config) error {
				result, err := readHistory(cmd, c, cfg, q)
				if errors.Is(err, history.ErrInvalidQuery) {
					return app.Usagef(cmd, "%v", err)
				}
				if err != nil {
					return err
				}

				slices.SortStableFunc(result.Holders, func(a, b history.Event) int { return diagnose.CompareNames(a.Lock, b.Lock) })
				result.query = q
				result.applyLimit()
				result.zone = time.Local
				result.now = time.Now()
				if cfg.Output == "table" {
					return a.Print(cfg.Output, result)
				}
				if len(result.Holders)+len(result.Events) == 0 { // the table says this itself
					a.NoteEmpty(cfg, "no matching events are recorded for "+result.subject())
				}
				return result.stream(a, cfg.Output)
			})
		}),
	}

	cmd.Flags().StringVar(&flags.since, "since", "", "show only what happened after this `TIME`")
	cmd.Flags().StringVar(&flags.until, "until", "", "show only what happened up to this `TIME`")
	cmd.Flags().StringVar(&flags.at, "at", "", "show who held the lock at this `TIME`")
	cmd.Flags().StringSliceVar(&flags.events, "event", nil, "show only these `KINDS` of events, such as broken,expired")
	flags.limit = 100
	cmd.Flags().Var(&app.IntValue{To: &flags.limit, Min: 1, Max: math.MaxInt32}, "limit", "show the newest `N` events")
	return cmd
}

// query returns what the flags and the argument ask for. Times without a zone use now's location.
func (f historyFlags) query(subject string, now time.Time) (q history.Query, err error) {
	q.Limit = f.limit
	q.Name = subject
	if strings.HasSuffix(subject, "/") {
		q.Name, q.Prefix = "", subject
	}
	for _, kind := range f.events {
		q.Kinds = append(q.Kinds, history.Kind(kind))
	}

	var at time.Time
	var errs [3]error
	q.Since, errs[0] = parseTime("--since", f.since, now)
	q.Until, errs[1] = parseTime("--until", f.until, now)
	at, errs[2] = parseTime("--at", f.at, now)

	switch err := cmp.Or(errs[:]...); {
	case err != nil:
		return q, err
	case f.at != "" && (f.since != "" || f.until != "" || len(f.events) > 0):
		return q, errors.New("--at cannot be used with --since, --until or --event")
	case f.at != "":
		q.Since, q.Until = at, at
	case f.until != "" && q.Until.Before(q.Since):
		return q, errors.New("--until is before --since")
	case f.until != "" && q.Until.Equal(q.Since):
		return q, errors.New("--since and --until are the same instant (a date means its midnight); widen the period, or use --at")
	}
	if q.Since.After(now) {
		return q, fmt.Errorf("%s is in the future: it is %s here", q.Since.Format(zonedLayout), now.Format(zonedLayout))
	}
	return q, nil
}

const zonedLayout = time.DateTime + " MST"

// parseTime parses a flag's TIME value. It returns the zero time if text is empty.
func parseTime(flag, text string, now time.Time) (time.Time, error) {
	if text == "" {
		return time.Time{}, nil
	}
	if ago, err := input.Duration(text); err == nil && ago >= 0 {
		return now.Add(-ago), nil
	}
	for _, full := range []string{text, now.Format(time.DateOnly) + " " + text} {
		for _, layout := range []string{time.RFC3339, time.DateTime, "2006-01-02 15:04", time.DateOnly} {
			if t, err := time.ParseInLocation(layout, full, now.Location()); err == nil {
				return t, nil
			}
		}
	}
	return time.Time{}, fmt.Errorf(`%s %q: want a time such as "2026-12-25 14:05" or 14:05, or a time ago such as 2h or 3d`, flag, text)
}

// historyResult is the result of "history".
type historyResult struct {
	history.Result
	query history.Query
	zone  *time.Location
	now   time.Time

	prefixes   []string // the user's own prefixes, if they were read instead of all locks
	truncated  bool     // the limit has left out events before Since
	holdersCut bool     // the limit has left out holders
}

// applyLimit keeps as many rows as the query's limit allows: the newest events, and holders if there is room left.
//
// The query may return more rows than that. Its limit does not count the holders, and it never splits the events of a revision,
// because a cursor could not continue from there. This command has no cursor.
func (r *historyResult) applyLimit() {
	r.truncated = r.truncated || r.Next != ""
	if excess := len(r.Events) - r.query.Limit; excess > 0 {
		newest := slices.MaxFunc(r.Events[:excess], func(a, b history.Event) int { return a.Time.Compare(b.Time) })
		if !r.truncated || newest.Time.After(r.Since) {
			r.Since = newest.Time
		}
		r.Events = r.Events[excess:]
		r.truncated = true
	}
	if r.truncated {
		r.Gaps = slices.DeleteFunc(r.Gaps, func(gap history.Event) bool { return !gap.To.After(r.Since) })
	}

	if room := r.query.Limit - len(r.Events); len(r.Holders) > room {
		r.Holders = r.Holders[:room]
		r.holdersCut = true
	}
}

// stream prints gaps, holders and events one by one, and the other warnings to standard error.
func (r historyResult) stream(a *app.App, format string) error {
	for _, events := range [][]history.Event{r.Gaps, r.Holders, r.Events} {
		for _, e := range events {
			if err := a.PrintStream(format, e, ""); err != nil {
				return err
			}
		}
	}
	a.Note(r.omissions()...)
	return nil
}

func (r historyResult) Table(w io.Writer) {
	instant := !r.query.Since.IsZero() && r.query.Since.Equal(r.query.Until)
	if instant {
		r.writeHolders(w)
	} else {
		r.writeEvents(w)
	}
	if r.query.Name != "" && len(r.Holders)+len(r.Events) == 0 {
		output.Row(w, fmt.Sprintf("To see the locks under that name, add a slash: %s/", r.subject()))
	}

	var warnings []string
	for _, gap := range r.Gaps {
		switch {
		case gap.From.IsZero() && len(r.Events) > 0 && r.Events[0].Time.Before(gap.To):
			warnings = append(warnings, fmt.Sprintf("The record is incomplete before %s.", r.format(gap.To, time.DateTime)))
		case gap.From.IsZero():
			warnings = append(warnings, fmt.Sprintf("No record before %s.", r.format(gap.To, time.DateTime)))
		default:
			from, to := r.format(gap.From, time.DateTime), r.format(gap.To, time.DateTime)
			warnings = append(warnings, fmt.Sprintf("No record from %s to %s.", from, to))
		}
	}
	warnings = append(warnings, r.omissions()...)

	var notes []string
	for _, warning := range warnings {
		notes = append(notes, "! "+warning)
	}
	if slices.ContainsFunc(r.Events, func(e history.Event) bool { return e.Late }) ||
		(instant && slices.ContainsFunc(r.Holders, func(e history.Event) bool { return e.AcquiredLate })) {
		notes = append(notes, `"<" means at or before that time: the members recorded the event late.`)
	}
	showsLoss := slices.ContainsFunc(r.Events, func(e history.Event) bool { return slices.Contains(diagnose.UnusualKinds(), e.Kind) })
	if slices.Contains(r.query.Kinds, history.Refused) || (len(r.query.Kinds) == 0 && showsLoss) {
		notes = append(notes, "Writes refused by other fences (SQL, Redis, files, services) are not recorded.")
	}

	if len(notes) > 0 {
		output.Row(w, "")
	}
	for _, note := range notes {
		output.Row(w, note)
	}
}

// omissions returns a sentence for each reason, besides gaps, why the result may be incomplete.
func (r historyResult) omissions() (notes []string) {
	if len(r.Unanswered) > 0 {
		silent := output.Visible(strings.Join(r.Unanswered, ", "))
		notes = append(notes, "No answer from "+silent+"; showing what the other members recorded.")
	}
	for _, failure := range r.Failures {
		notes = append(notes, "Showing only what the other members recorded, because "+output.Visible(failure)+".")
	}
	if r.truncated {
		notes = append(notes, r.limitNote())
	}
	if r.holdersCut {
		const advice = `For more, raise --limit, or see the current ones with "fencelock locks".`
		notes = append(notes, fmt.Sprintf("Stopped at --limit %d, so not all holders are shown. %s", r.query.Limit, advice))
	}
	if r.MoreHolders {
		notes = append(notes, "Not all holders are shown. Use a longer prefix to see the rest.")
	}
	return notes
}

// limitNote says how far back a truncated result goes, and how to see more.
func (r historyResult) limitNote() string {
	// Print milliseconds, so that passing this time to --until skips no events.
	since := r.format(r.Since, time.DateTime+".000 MST")
	note := fmt.Sprintf("Stopped at --limit %d, so this only goes back to %s. ", r.query.Limit, since)
	if len(r.query.Kinds) > 0 {
		return note + "For more, raise --limit or set --until."
	}
	return note + "For more, raise --limit, set --until, or filter, as in --event broken."
}

// kinds names the kinds of events that were asked for, each in quotes.
func (r historyResult) kinds() string {
	var names []string
	for _, kind := range r.query.Kinds {
		names = append(names, strconv.Quote(string(kind)))
	}
	return strings.Join(names, " or ")
}

// subject names the locks that were asked for.
func (r historyResult) subject() string {
	switch {
	case r.query.Name != "":
		return output.Visible(r.query.Name)
	case len(r.prefixes) > 0:
		return "the locks under " + listPrefixes(r.prefixes)
	case r.query.Prefix != "":
		return "the locks under " + output.Visible(r.query.Prefix)
	}
	return "all locks"
}

func (r historyResult) format(t time.Time, layout string) string { return t.In(r.zone).Format(layout) }

// writeHolders lists the holders at a single instant.
func (r historyResult) writeHolders(w io.Writer) {
	at := r.format(r.query.Since, zonedLayout)
	switch {
	case len(r.Gaps) > 0 && len(r.Holders) == 0:
		output.Row(w, fmt.Sprintf("The holders of %s at %s are not known.", r.subject(), at))
		return
	case len(r.Gaps) > 0:
		output.Row(w, fmt.Sprintf("The holders of %s at %s are not known.", r.subject(), at))
		output.Row(w, "These were the holders before the gap:")
	case len(r.Holders) == 0 && r.query.Name != "":
		output.Row(w, fmt.Sprintf("Nobody held %s at %s.", r.subject(), at))
		return
	case len(r.Holders) == 0:
		output.Row(w, fmt.Sprintf("At %s, %s were free.", at, r.subject()))
		return
	default:
		output.Row(w, fmt.Sprintf("Holders of %s at %s:", r.subject(), at))
	}

	output.Row(w, "")
	row := r.rowWriter(w, r.Holders)
	row(nil, "LOCK", "TOKEN", "OWNER", "USER", "MODE", "ACQUIRED")
	for _, h := range r.Holders {
		acquired := "?"
		if !h.Acquired.IsZero() {
			acquired = r.format(h.Acquired, time.DateTime)
		}
		if h.AcquiredLate {
			acquired = "<" + acquired
		}
		owner, user := output.VisibleOr(h.Owner, "?"), output.VisibleOr(h.User, "-")
		rest := []string{acquired}
		if note := eventNote(h); note != "" {
			rest = append(rest, note)
		}
		row(nil, output.Visible(h.Lock), h.Token.String(), owner, user, string(h.Mode), rest...)
	}
}

// writeEvents lists the holders at the beginning of the period, followed by its events.
func (r historyResult) writeEvents(w io.Writer) {
	events := slices.Concat(r.Holders, r.Events)
	for i := range r.Holders {
		events[i].Time = r.Since
	}

	what, only := "events", ""
	if len(r.query.Kinds) > 0 {
		what, only = r.kinds()+" events", ", only "+r.kinds()+" events"
	}
	if len(events) == 0 {
		output.Row(w, r.noEvents(what))
		return
	}

	// The title names the period that was searched. If that is one day, the rows need no date.
	first, last := events[0].Time, events[len(events)-1].Time
	if !r.Since.IsZero() && r.Since.Before(first) {
		first = r.Since
	}
	if until := cmp.Or(r.query.Until, r.now); until.After(last) {
		last = until
	}

	layout := time.TimeOnly
	title := r.format(first, "on 2006-01-02 (MST)")
	if r.format(first, time.DateOnly) != r.format(last, time.DateOnly) {
		layout = "Jan 02 " + time.TimeOnly
		title = r.format(first, "from 2006-01-02") + r.format(last, " to 2006-01-02 (MST)")
	}
	if r.format(first, "MST") != r.format(last, "MST") {
		layout += " MST"
	}
	output.Row(w, fmt.Sprintf("History of %s %s%s:", r.subject(), title, only))
	output.Row(w, "")

	row := r.rowWriter(w, events)
	onlyActions := !slices.ContainsFunc(events, func(e history.Event) bool { return e.Kind != history.Admin })
	if onlyActions {
		output.Row(w, "TIME", "USER", "ACTION")
	} else {
		row([]string{"TIME", "EVENT"}, "LOCK", "TOKEN", "OWNER", "USER", "MODE", output.Optional("HELD FOR"))
	}

	for _, e := range events {
		at := r.format(e.Time, layout)
		held := ""
		switch {
		case e.Late:
			at = "<" + at
		case !e.Acquired.IsZero():
			held = heldFor(e)
		}
		rest := []string{held}
		if note := eventNote(e); note != "" {
			rest = append(rest, note)
		}

		owner, user := output.VisibleOr(e.Owner, "?"), output.VisibleOr(e.User, "-")
		switch {
		case onlyActions:
			output.Row(w, at, user, eventNote(e))
		case e.Kind == history.Admin:
			row([]string{at, string(e.Kind)}, "-", "-", "-", user, "-", rest...)
		default:
			row([]string{at, string(e.Kind)}, output.Visible(e.Lock), e.Token.String(), owner, user, string(e.Mode), rest...)
		}
	}
}

// noEvents returns the headline of an empty result. It says "no events" only about the period that the history covers.
func (r historyResult) noEvents(what string) string {
	since, gaps := r.query.Since, r.Gaps
	if len(gaps) > 0 && gaps[0].From.IsZero() {
		since, gaps = gaps[0].To, gaps[1:]
	}
	if !r.query.Until.IsZero() && !since.Before(r.query.Until) {
		return fmt.Sprintf("The history of %s does not go back to %s.", r.subject(), r.format(r.query.Until, zonedLayout))
	}

	text := fmt.Sprintf("The history of %s has no %s", r.subject(), what)
	if !since.IsZero() {
		text += " since " + r.format(since, zonedLayout)
	}
	if !r.query.Until.IsZero() {
		text += " until " + r.format(r.query.Until, zonedLayout)
	}
	if len(gaps) > 0 {
		text += ", but it has " + output.Count(len(gaps), "gap")
	}
	return text + "."
}

// rowFunc writes a row about a claim, between other cells.
type rowFunc func(before []string, lock, token, owner, user, mode string, after ...string)

// rowWriter returns a rowFunc that leaves out the columns that the events do not need: the lock if only one was
// asked for, the user if no event has one, and the mode if all claims are exclusive.
func (r historyResult) rowWriter(w io.Writer, events []history.Event) rowFunc {
	users := slices.ContainsFunc(events, func(e history.Event) bool { return e.User != "" })
	modes := slices.ContainsFunc(events, func(e history.Event) bool { return e.Mode != "" && e.Mode != keys.Exclusive })
	return func(cells []string, lock, token, owner, user, mode string, after ...string) {
		if r.query.Name == "" {
			cells = append(cells, lock)
		}
		cells = append(cells, token, owner)
		if users {
			cells = append(cells, user)
		}
		if modes {
			cells = append(cells, mode)
		}
		output.Row(w, append(cells, after...)...)
	}
}

// heldFor formats how long a claim held its lock, with no more precision than the history records.
func heldFor(e history.Event) string {
	d := e.Time.Sub(e.Acquired)
	switch {
	case e.AcquiredLate:
		return ">" + max(d, 0).Truncate(time.Second).String()
	case d < time.Second:
		return "<1s"
	}
	return d.Round(time.Second).String()
}

// eventNote returns the details of an event other than its claim, if any.
func eventNote(e history.Event) string {
	switch {
	case e.Kind == history.Admin:
		return output.Visible(e.Detail)
	case e.Kind == history.Ran:
		note := fmt.Sprintf("tick %s %s", e.Tick.Format(time.RFC3339), output.Visible(string(e.Outcome)))
		if e.Reason != "" {
			note += fmt.Sprintf(": %q", e.Reason)
		}
		return note
	}

	var parts []string
	switch {
	case e.Kind == history.Broken:
		parts = append(parts, breakNote(e))
	case e.Reason != "":
		parts = append(parts, fmt.Sprintf("reason: %q", e.Reason))
	}
	if labels := diagnose.LabelsOf(e); labels != "" {
		parts = append(parts, labels)
	}
	return strings.Join(parts, ", ")
}

// breakNote says who broke a claim, and why.
func breakNote(e history.Event) string {
	note := keys.BreakValue{User: e.User, By: e.By, Reason: e.Reason}.String()
	if e.Waiting {
		return "still waiting when it was " + note
	}
	return note
}
