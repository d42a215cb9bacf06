package gateway_test

// This file checks every response in the tests against docs/reference/openapi.yaml.

import (
	"bytes"
	"encoding/json"
	"fmt"
	"mime"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/santhosh-tekuri/jsonschema/v6"
	"sigs.k8s.io/yaml"

	"github.com/fencelock/fencelock/cmd/internal/gateway"
	"github.com/fencelock/fencelock/internal/test/require"
)

const openAPIFile = "../../../docs/reference/openapi.yaml"

// description is the part of the OpenAPI file that describes responses.
type description struct {
	Paths map[string]map[string]struct {
		Responses map[int]describedResponse
	}
	Components struct{ SecuritySchemes map[string]any }

	routes  *http.ServeMux                // finds the path of a request
	schemas map[string]*jsonschema.Schema // by reference
}

type describedResponse struct {
	Headers map[string]any
	Content map[string]struct {
		Schema struct {
			Ref string `json:"$ref"`
		}
	}
}

const problemSchema = "#/components/schemas/Problem"

var readDescription = sync.OnceValues(func() (*description, error) {
	text, err := os.ReadFile(openAPIFile)
	if err != nil {
		return nil, err
	}
	if text, err = yaml.YAMLToJSON(text); err != nil {
		return nil, err
	}

	d := &description{routes: http.NewServeMux(), schemas: map[string]*jsonschema.Schema{}}
	if err := json.Unmarshal(text, d); err != nil {
		return nil, err
	}
	whole, err := jsonschema.UnmarshalJSON(bytes.NewReader(text))
	if err != nil {
		return nil, err
	}
	compiler := jsonschema.NewCompiler()
	compiler.AssertFormat()
	compiler.AssertContent()
	if err := compiler.AddResource("openapi.json", whole); err != nil {
		return nil, err
	}

	for path, operations := range d.Paths {
		for method, operation := range operations {
			d.routes.Handle(strings.ToUpper(method)+" "+strings.Replace(path, "{lock}", "{lock...}", 1), http.NotFoundHandler())
			for _, response := range operation.Responses {
				for _, content := range response.Content {
					if ref := content.Schema.Ref; ref != "" {
						if d.schemas[ref], err = compiler.Compile("openapi.json" + ref); err != nil {
							return nil, err
						}
					}
				}
			}
		}
	}
	return d, nil
})

// check returns an error if a response, or one batch of a stream, is not as described. The body is nil before it is written.
func (d *description) check(r *http.Request, status int, header http.Header, body []byte) error {
	_, pattern := d.routes.Handler(&http.Request{Method: r.Method, URL: &url.URL{Path: r.URL.Path}})
	method, path, ok := strings.Cut(strings.Replace(pattern, "...}", "}", 1), " ")
	if !ok {
		return nil // the console, or no operation at all
	}

	response, ok := d.Paths[path][strings.ToLower(method)].Responses[status]
	if !ok {
		return fmt.Errorf("the status %d is not described", status)
	}
	for _, name := range []string{"Fencing-Token", "Fence-Revision", "Session"} {
		if header.Get(name) != "" && response.Headers[name] == nil {
			return fmt.Errorf("the header %s of a %d is not described", name, status)
		}
	}
	if len(body) == 0 {
		return nil
	}

	kind, _, _ := mime.ParseMediaType(header.Get("Content-Type"))
	content, ok := response.Content[kind]
	switch {
	case !ok:
		return fmt.Errorf("a %d with the type %q is not described", status, kind)
	case kind == "application/octet-stream":
		return nil
	case kind != "text/event-stream":
		return d.validate(content.Schema.Ref, body)
	}

	for event := range bytes.SplitSeq(bytes.TrimSpace(body), []byte("\n\n")) {
		fields, data, _ := bytes.Cut(event, []byte("\ndata: "))
		ref := content.Schema.Ref
		if bytes.HasSuffix(fields, []byte("event: failed")) {
			ref = problemSchema
		}
		if err := d.validate(ref, data); err != nil {
			return err
		}
	}
	return nil
}

func (d *description) validate(ref string, text []byte) error {
	value, err := jsonschema.UnmarshalJSON(bytes.NewReader(text))
	if err != nil {
		return err
	}
	return d.schemas[ref].Validate(value)
}

// checkedAPI is an API that fails its test if a response is not as described.
type checkedAPI struct {
	*gateway.API
	t           testing.TB
	description *description
}

func checkResponses(t testing.TB, handler *gateway.API) checkedAPI {
	t.Helper()
	return checkedAPI{handler, t, require.Must(readDescription())(t)}
}

func (a checkedAPI) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	a.API.ServeHTTP(&checkedResponse{w, a, r, http.StatusOK}, r)
}

// checkedResponse relies on the API to write a whole document, or whole events, at a time.
type checkedResponse struct {
	http.ResponseWriter
	api     checkedAPI
	request *http.Request
	status  int
}

func (w *checkedResponse) WriteHeader(status int) {
	w.status = status
	w.check(nil)
	w.ResponseWriter.WriteHeader(status)
}

func (w *checkedResponse) Write(body []byte) (int, error) {
	w.check(body)
	return w.ResponseWriter.Write(body)
}

func (w *checkedResponse) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w *checkedResponse) check(body []byte) {
	if err := w.api.description.check(w.request, w.status, w.Header(), body); err != nil {
		w.api.t.Errorf("%s %.100s: the response does not agree with openapi.yaml: %v\n%.500s", w.request.Method, w.request.URL, err, body)
	}
}

func TestSchemaCheckObjects(t *testing.T) {
	d := require.Must(readDescription())(t)
	for _, c := range []struct {
		request, status, kind, body, want string
	}{
		{"POST /v1/locks/a/b", "418", "", "", "status 418"},
		{"POST /v1/locks/a/b", "200", "text/plain", "a#1", "text/plain"},
		{"POST /v1/locks/a/b", "200", "application/json", `{"lock":"a/b"}`, "sequencer"},
		{"POST /v1/locks/a/b", "423", "application/problem+json", `{"title":"Locked","status":423,"holder":"x"}`, "holder"},
		{"GET /v1/events", "200", "text/event-stream", "id: 1\ndata: {\"kind\":\"gap\",\"revision\":1}\n\n", "revision"},
	} {
		method, path, _ := strings.Cut(c.request, " ")
		r := &http.Request{Method: method, URL: &url.URL{Path: path}}
		err := d.check(r, require.Must(strconv.Atoi(c.status))(t), http.Header{"Content-Type": {c.kind}}, []byte(c.body))
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s, answered with %s %s: got %v, want an objection to %s", c.request, c.status, c.body, err, c.want)
		}
	}

	if got := len(d.Components.SecuritySchemes); got != 3 {
		t.Errorf("got %d ways to log in, want passwords, JWTs and certificates", got)
	}
}
