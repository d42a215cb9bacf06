package gateway

import (
	"context"
	"encoding/hex"
	"iter"
	"net/http"
	"slices"
	"strconv"

	"github.com/danielgtaylor/huma/v2"

	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/engine/kvstore"
)

const writeDescription = "The request is applied only if nothing has been written under the lock since its Fence-Revision, " +
	"so a delayed duplicate has no effect.\n\n" +
	"Proxies repeat a PUT or a DELETE on their own, so a 409 or a 412 through a proxy may follow an attempt that was applied. " +
	"A commit is a POST, which they do not repeat by default."

const maxValue = 1 << 20 // bytes; etcd accepts up to 1.5 MiB in one request

const (
	maxListBytes   = 4 << 20 // a page ends once its records add up to this size
	recordOverhead = 32      // bytes counted for each record besides its key and value
)

// RecordPath identifies a record behind a lock, and the caller's hold.
type RecordPath struct {
	LockPath
	Holder
	Key string `query:"key" required:"true" doc:"The key of the record, 1 to 1024 bytes."`
}

// Bound is the header with the fence revision that a write depends on.
type Bound struct {
	Revision string `header:"Fence-Revision" pattern:"^[0-9]{1,18}$" doc:"The last one that came with this lock or its records."`
}

// Fenced is the header that every response about records has, even a 404.
type Fenced struct {
	Revision int64 `header:"Fence-Revision" doc:"The revision of the fence. Send it with the next write."`
}

type recordOutput struct {
	Fenced
	Type string `header:"Content-Type"`
	Safe string `header:"X-Content-Type-Options"`
	Body []byte
}

type listInput struct {
	LockPath
	Holder
	Prefix string `query:"prefix" doc:"Read only the records whose keys begin with this prefix."`
	After  string `query:"after" maxLength:"2048" pattern:"^([0-9a-f]{2})*$" doc:"Cursor: the next value of the previous page."`
	Limit  int    `query:"limit" minimum:"0" maximum:"10000" doc:"Records per page of up to 4 MiB. 0 returns all, or 413 if too large."`
}

type record struct {
	Key   string `json:"key"`
	Value []byte `json:"value" doc:"The value, encoded in base64."`
}

type listOutput struct {
	Fenced
	Body struct {
		Records []record `json:"records"`
		Next    string   `json:"next,omitempty" doc:"The cursor for the next page. Absent on the last page."`
	}
}

// describeRecords adds what huma cannot infer.
func describeRecords(doc *huma.OpenAPI) {
	records := doc.Paths["/v1/kv/{lock...}"]
	records.Put.RequestBody.Required = false // a value may be empty

	for _, op := range []*huma.Operation{records.Put, records.Delete} {
		op.Description = writeDescription

		// With the tag "required", huma would refuse the request itself, without saying where to get the header.
		i := slices.IndexFunc(op.Parameters, func(p *huma.Param) bool { return p.Name == "Fence-Revision" })
		required := *op.Parameters[i]
		required.Required = true
		op.Parameters[i] = &required
	}

	found := records.Get.Responses["200"]
	found.Content = map[string]*huma.MediaType{"application/octet-stream": {Schema: &huma.Schema{Type: huma.TypeString, Format: "binary"}}}
	for _, op := range []*huma.Operation{records.Get, records.Delete} {
		op.Responses["404"].Headers = map[string]*huma.Param{"Fence-Revision": found.Headers["Fence-Revision"]}
	}
}

// records returns a handle for the records behind a lock.
func (a *API) records(in Holder, lock string) (*kvstore.KV, error) {
	seq, err := in.sequencer(lock)
	if err != nil {
		return nil, err
	}
	return kvstore.NewDelegated(a.core, seq)
}

// revision returns the fence revision that a write depends on. huma has checked its form.
func (in Bound) revision() (int64, error) {
	if in.Revision == "" {
		return 0, newProblem(http.StatusPreconditionRequired, "missing",
			"a write needs a Fence-Revision header, so that a late duplicate cannot undo your next write: "+
				"send the one from your last read or write under this lock, or else the one that came with the lock")
	}
	return strconv.ParseInt(in.Revision, 10, 64)
}

func (a *API) get(ctx context.Context, in *RecordPath) (*recordOutput, error) {
	records, err := a.records(in.Holder, in.Lock)
	if err != nil {
		return nil, err
	}

	found, err := records.Get(ctx, in.Key)
	if err != nil {
		return nil, err
	}

	revision := records.FenceRevision()
	if !found.Found {
		return nil, notFound(revision)
	}
	return &recordOutput{Fenced{revision}, "application/octet-stream", "nosniff", found.Value}, nil
}

func (a *API) list(ctx context.Context, in *listInput) (*listOutput, error) {
	records, err := a.records(in.Holder, in.Lock)
	if err != nil {
		return nil, err
	}

	after, _ := hex.DecodeString(in.After) // huma has checked it; a key need not be UTF-8
	out := &listOutput{}
	out.Body.Records, out.Body.Next, err = pageOf(records.Scan(ctx, in.Prefix, string(after)), in.Limit)
	if err != nil {
		return nil, err
	}
	if out.Body.Next != "" && in.Limit == 0 { // a caller that does not expect pages must not mistake one for the full list
		const detail = "these records take more than 4 MiB: read them in pages, with limit and after"
		return nil, newProblem(http.StatusRequestEntityTooLarge, "too-large", detail)
	}

	out.Fenced = Fenced{records.FenceRevision()}
	return out, nil
}

// pageOf returns the first records of a scan, and the cursor for the rest if there are more. The limit 0 allows any number.
func pageOf(scan iter.Seq2[kv.Record, error], limit int) (page []record, next string, _ error) {
	page = []record{}
	size := 0
	for r, err := range scan {
		if err != nil {
			return nil, "", err
		}
		if n := len(page); size >= maxListBytes || (n > 0 && n == limit) {
			return page, hex.EncodeToString([]byte(page[n-1].Key)), nil
		}

		page = append(page, recordOf(r))
		size += recordOverhead + len(r.Key) + len(r.Value)
	}
	return page, "", nil
}

func recordOf(r kv.Record) record {
	return record{r.Key, append([]byte{}, r.Value...)} // encode an empty value as "", not as null
}

type putInput struct {
	RecordPath
	Bound
	RawBody []byte
}

func (a *API) put(ctx context.Context, in *putInput) (*Fenced, error) {
	records, err := a.records(in.Holder, in.Lock)
	if err != nil {
		return nil, err
	}
	revision, err := in.revision()
	if err != nil {
		return nil, err
	}

	if _, err := records.PutIf(ctx, revision, in.Key, in.RawBody); err != nil {
		return nil, err
	}
	return &Fenced{records.FenceRevision()}, nil
}

type deleteInput struct {
	RecordPath
	Bound
}

func (a *API) delete(ctx context.Context, in *deleteInput) (*Fenced, error) {
	records, err := a.records(in.Holder, in.Lock)
	if err != nil {
		return nil, err
	}
	revision, err := in.revision()
	if err != nil {
		return nil, err
	}

	deleted, err := records.DeleteIf(ctx, revision, in.Key)
	if err != nil {
		return nil, err
	}
	if !deleted {
		return nil, notFound(records.FenceRevision())
	}
	return &Fenced{records.FenceRevision()}, nil
}

func notFound(fence int64) error {
	p := newProblem(http.StatusNotFound, "not-found", "there is no such key")
	p.header.Set("Fence-Revision", strconv.FormatInt(fence, 10))
	return p
}
