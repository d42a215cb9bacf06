package gateway

// This file reads records without their locks.

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"

	"github.com/danielgtaylor/huma/v2"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/internal/engine/kvstore"
)

const peekDescription = "It needs only the right to read, and no holder delays it. The result is for display: a record may change " +
	"at any time, so a write must not depend on it."

const peekAllDescription = peekDescription + "\n\n" +
	"All pages are read at one revision, so they show either all changes of an update or none. The records of one lock come together, " +
	"sorted by key. Once the members have discarded that revision, by default after five minutes, the status is 410: start over."

type peekInput struct {
	LockPath
	Key string `query:"key" required:"true" doc:"The key of the record, 1 to 1024 bytes."`
}

type peekOutput struct {
	Type string `header:"Content-Type"`
	Safe string `header:"X-Content-Type-Options"`
	Body []byte
}

type peekAllInput struct {
	Prefix string `query:"prefix" doc:"List only the records of the locks whose names begin with this prefix."`
	After  string `query:"after" maxLength:"2048" doc:"Cursor: the next value of the previous page."`
	Limit  int    `query:"limit" default:"1000" minimum:"1" maximum:"10000" doc:"Records per page. A page also ends at about 4 MiB."`
}

type lockRecord struct {
	Lock  string `json:"lock"`
	Key   string `json:"key"`
	Value []byte `json:"value" doc:"The value, encoded in base64."`
}

type peekAllOutput struct {
	Body struct {
		Records []lockRecord `json:"records"`
		Next    string       `json:"next,omitempty" doc:"The cursor for the next page. Absent on the last page."`
	}
}

// describePeek adds what huma cannot infer.
func describePeek(doc *huma.OpenAPI) {
	one := doc.Paths["/v1/peek/{lock...}"].Get
	one.Description = peekDescription
	one.Responses["200"].Content = doc.Paths["/v1/kv/{lock...}"].Get.Responses["200"].Content
	doc.Paths["/v1/peek"].Get.Description = peekAllDescription
}

func (a *API) peek(ctx context.Context, in *peekInput) (*peekOutput, error) {
	found, err := kvstore.Peek(ctx, a.core, in.Lock, in.Key)
	if err != nil {
		return nil, err
	}
	if !found.Found {
		return nil, newProblem(http.StatusNotFound, "not-found", "there is no such key")
	}
	return &peekOutput{"application/octet-stream", "nosniff", found.Value}, nil
}

func (a *API) peekAll(ctx context.Context, in *peekAllInput) (*peekAllOutput, error) {
	cursor, ok := parseCursor(in.After)
	if !ok || (in.After != "" && !strings.HasPrefix(cursor.Lock, in.Prefix)) {
		return nil, newProblem(http.StatusBadRequest, "invalid-query", `"after" is not the "next" of a page with this prefix`)
	}

	out := &peekAllOutput{}
	page, size := []lockRecord{}, 0
	for r, err := range kvstore.PeekFrom(ctx, a.core, in.Prefix, &cursor) {
		if errors.Is(err, rpctypes.ErrCompacted) || errors.Is(err, rpctypes.ErrFutureRev) {
			return nil, newProblem(http.StatusGone, "compacted",
				"the members do not have the revision of this listing any more: start over, and read faster or choose a longer prefix")
		}
		if err != nil {
			return nil, err
		}
		if size >= maxListBytes || len(page) == in.Limit {
			out.Body.Next = formatCursor(cursor)
			break
		}

		page = append(page, lockRecord{r.Lock, r.Key, recordOf(r.Record).Value})
		size += recordOverhead + len(r.Lock) + len(r.Key) + len(r.Value)
	}

	out.Body.Records = page
	return out, nil
}

// formatCursor separates the fields with "#", which no lock's name contains.
func formatCursor(c kvstore.Cursor) string {
	return base64.RawURLEncoding.EncodeToString(fmt.Appendf(nil, "%d#%d#%s#%s", c.Revision, c.Window, c.Lock, c.Key))
}

func parseCursor(text string) (_ kvstore.Cursor, ok bool) {
	decoded, err := base64.RawURLEncoding.DecodeString(text)
	fields := strings.SplitN(string(decoded), "#", 4)
	if err != nil || len(fields) != 4 {
		return kvstore.Cursor{}, text == ""
	}
	revision, badRevision := strconv.ParseInt(fields[0], 10, 64)
	window, badWindow := strconv.Atoi(fields[1])
	cursor := kvstore.Cursor{Revision: revision, Window: window, Lock: fields[2], Key: fields[3]}
	return cursor, badRevision == nil && badWindow == nil && revision > 0
}
