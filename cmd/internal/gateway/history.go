package gateway

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/fencelock/fencelock/client/history"
	"github.com/fencelock/fencelock/cmd/internal/gateway/internal/auth"
)

const historyDescription = "The newest events of the period, the oldest of them first. To find out who held at some time, " +
	"pass it as both since and until. Writes that other fences have refused are not recorded."

type historyInput struct {
	Name   string    `query:"name" doc:"Only the lock, and the semaphore, with this name."`
	Prefix string    `query:"prefix" doc:"Only those whose names begin with this prefix."`
	Since  time.Time `query:"since" doc:"Events after this time, in RFC 3339. Default: as far back as the history goes."`
	Until  time.Time `query:"until" doc:"Events up to this time. Default: now."`
	Limit  int       `query:"limit" default:"100" minimum:"1" maximum:"1000" doc:"Events per page; more if they share a revision."`
	Before string    `query:"before" maxLength:"64" doc:"Cursor: the next value of the previous page."`
}

type historyPage struct {
	Since       time.Time       `json:"since,omitzero" doc:"The beginning of the period that this page describes."`
	Holders     []history.Event `json:"holders" doc:"Who held at since or, if that is in a gap, when the gap began."`
	MoreHolders bool            `json:"more_holders,omitempty" doc:"There were more than 10,000 holders."`
	Events      []history.Event `json:"events" doc:"Kinds: acquired, released, expired, broken, ended, refused and ran; held for who held after a gap."`
	Gaps        []history.Event `json:"gaps" doc:"Periods of which events may be missing."`
	Unanswered  []string        `json:"unanswered" doc:"The members that gave no answer. They may know more about the gaps."`
	Note        string          `json:"note,omitempty" doc:"Present if the unanswered members were not asked: why, and what to do."`
	Next        string          `json:"next,omitempty" doc:"The cursor for the page with the earlier events. Absent on the last page."`
}

type historyOutput struct{ Body historyPage }

func (a *API) history(ctx context.Context, in *historyInput) (*historyOutput, error) {
	h, err := history.Read(ctx, a.client, history.Query{
		Name: in.Name, Prefix: in.Prefix, Since: in.Since, Until: in.Until, Limit: in.Limit, Cursor: in.Before,
	})
	if err != nil {
		return nil, historyProblem(err)
	}
	var note string
	if len(h.Unanswered) > 0 && auth.ByCertificate(ctx) {
		note = auth.OwnHistoryOnly
	}
	return &historyOutput{historyPage{
		Since:       h.Since,
		Holders:     append([]history.Event{}, h.Holders...),
		MoreHolders: h.MoreHolders,
		Events:      append([]history.Event{}, h.Events...),
		Gaps:        append([]history.Event{}, h.Gaps...),
		Unanswered:  append([]string{}, h.Unanswered...),
		Note:        note,
		Next:        h.Next,
	}}, nil
}

// historyProblem returns the problem for an error of package history, and any other error as it is.
func historyProblem(err error) error {
	switch {
	case errors.Is(err, history.ErrInvalidQuery):
		return newProblem(http.StatusBadRequest, "invalid-query", err.Error())
	case errors.Is(err, history.ErrNotKept):
		return newProblem(http.StatusNotImplemented, "no-history", err.Error())
	}
	return err
}
