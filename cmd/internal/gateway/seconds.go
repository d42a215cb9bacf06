package gateway

import (
	"strconv"

	"github.com/danielgtaylor/huma/v2"

	"github.com/fencelock/fencelock/internal/input"
)

// acceptUnits lets a parameter that is a number of seconds also be a duration as the command line takes it, such as 2d. It
// converts the text before huma sees it, so that the schema can stay a number with a range.
func acceptUnits(ctx huma.Context, next func(huma.Context)) { next(inSeconds{ctx}) }

// request is an alias, because an embedded field named Context would hide the method of that name.
type request = huma.Context

type inSeconds struct{ request }

func (r inSeconds) Query(name string) string {
	text := r.request.Query(name)
	switch name {
	case "ttl", "wait", "max_silence", "max_duration":
		if text == "" || text[len(text)-1] <= '9' { // no unit, as from our own clients
			return text
		}
		if d, err := input.Duration(text); err == nil {
			return strconv.FormatFloat(d.Seconds(), 'f', -1, 64)
		}
	}
	return text
}

// Unwrap lets huma's adapter find its own context.
func (r inSeconds) Unwrap() huma.Context { return r.request }
