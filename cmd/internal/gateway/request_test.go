package gateway_test

import (
	"strings"
	"testing"
)

func TestWhatIsNotHonoredIsRefused(t *testing.T) {
	a := startAPIInMember(t, startMember(t))
	held := a.take("a", "ttl=60")
	a.write(204, "PUT /v1/kv/a?key=k", "kept", held)
	revision := revisionIn(a.want(200, "GET /v1/kv/a?key=k", "", held))
	commit := `{"locks":[` + lockIn(held, strings.TrimPrefix(revision, "Fence-Revision: "), putIn("k", "lost")) + `]}`

	for _, header := range []string{
		`If-Match: "1"`, "If-None-Match: *", "If-Unmodified-Since: Thu, 01 Jan 1970 00:00:00 GMT",
		"Content-Range: bytes 4-7/8", "Range: bytes=0-1", "Content-Encoding: GZIP",
	} {
		name, _, _ := strings.Cut(header, ":")
		for request, body := range map[string]string{
			"PUT /v1/kv/a?key=k": "lost", "DELETE /v1/kv/a?key=k": "", "POST /v1/commit": commit, "DELETE /v1/locks/a": "",
		} {
			if r := a.want(400, request, body, held, revision, header); !strings.Contains(r.text("detail"), name) {
				t.Errorf("%s with %s: got %s, want it to name the header", request, header, r.body)
			}
		}
		if r := a.want(200, "GET /v1/kv/a?key=k", "", held, header); r.body != "kept" {
			t.Errorf("a read with %s: got %q, want kept", header, r.body)
		}
	}
	a.want(204, "PUT /v1/kv/a?key=k", "v", held, revision, "Content-Encoding: UTF-8")
	a.want(200, "PUT /v1/locks/a", "", held, "If-Modified-Since: 0", `If-Range: "1"`)

	for _, request := range []string{
		"POST /v1/locks/b?session=hold-100%", "POST /v1/locks/b?tt%l=60", "GET /v1/locks?prefix=%zz", "GET /v1/records/a?prefix=50%",
		"POST /v1/locks/b?ttl=5&ttl=60", "POST /v1/locks/b?labels=a=1&labels=b=2", "POST /v1/locks/b?shared&ttl=60",
	} {
		if r := a.want(400, request, "", held); !strings.HasSuffix(r.text("type"), "#invalid-query") {
			t.Errorf("%s: got %s, want invalid-query", request, r.body)
		}
	}

	for _, query := range []string{"&ttl=60&&ttl=60&", "reason=a;b=100%25", "ttl=60&shared"} {
		a.want(204, "DELETE /v1/locks/b", "", a.take("b", query))
	}
}
