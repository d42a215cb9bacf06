package admin

import (
	"fmt"
	"io"
	"slices"

	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/internal/admin"
)

// authPlan is the result of "auth apply --dry-run".
type authPlan struct {
	Changes []authChange `json:"changes"`
}

// authChange is what would happen to one user.
type authChange struct {
	User   string    `json:"user"`
	Action string    `json:"action"`
	Before *authUser `json:"before,omitempty"`
	After  *authUser `json:"after,omitempty"`
}

// actionOf returns what a change does, and the word for having done it.
func actionOf(change admin.Change) (action, done string) {
	switch {
	case change.After == nil:
		return "delete", "deleted"
	case change.Before == nil:
		return "add", "added"
	}
	return "update", "updated"
}

// authPlanOf lists the deletions first, and the new users last.
func authPlanOf(changes []admin.Change) authPlan {
	describe := func(name string, rights *admin.Rights) *authUser {
		if rights == nil {
			return nil
		}
		return new(authUserOf(name, *rights))
	}

	plan := authPlan{Changes: []authChange{}}
	for _, listed := range []string{"delete", "update", "add"} {
		for _, c := range changes {
			if action, _ := actionOf(c); action == listed {
				plan.Changes = append(plan.Changes, authChange{c.User, action, describe(c.User, c.Before), describe(c.User, c.After)})
			}
		}
	}
	return plan
}

func (p authPlan) Table(w io.Writer) {
	if len(p.Changes) == 0 {
		fmt.Fprintln(w, nothingToChange)
		return
	}

	output.Row(w, "ACTION", "USER", "RIGHT", "KEYS")
	counts := map[string]int{}
	for _, c := range p.Changes {
		counts[c.Action]++

		before, after := c.Before.rights(), c.After.rights()
		differences := slices.Concat(missingFrom(after, before, "-"), missingFrom(before, after, "+"))
		if len(differences) == 0 {
			differences = []shownRight{{"-", "-"}}
		}
		for _, right := range differences {
			output.Row(w, c.Action, output.Visible(c.User), right.access, right.keys)
		}
	}
	fmt.Fprintf(w, "\nNothing was changed. The file would delete %s, update %d and add %d.\n",
		output.Count(counts["delete"], "user"), counts["update"], counts["add"])
}

// missingFrom returns the rights that are not in others, with a sign before their access.
func missingFrom(others, rights []shownRight, sign string) []shownRight {
	var missing []shownRight
	for _, right := range rights {
		if !slices.Contains(others, right) {
			missing = append(missing, shownRight{sign + right.access, right.keys})
		}
	}
	return missing
}
