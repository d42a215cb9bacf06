package gateway_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
)

func TestRecordsOverHTTP(t *testing.T) {
	cluster := startMember(t)
	a := startGateway(t, cluster.Endpoints()...)
	held := a.take("a", "ttl=60")

	none := a.want(404, "GET /v1/kv/a?key=k", "", held)
	first := a.want(204, "PUT /v1/kv/a?key=k", "1", held, revisionIn(none))
	a.want(412, "PUT /v1/kv/a?key=k", "late copy", held, revisionIn(none))
	second := a.want(204, "PUT /v1/kv/a?key=k", "2", held, revisionIn(first))
	a.want(412, "DELETE /v1/kv/a?key=k", "", held, revisionIn(first))
	read := a.want(200, "GET /v1/kv/a?key=k", "", held)
	if read.body != "2" || revisionIn(read) != revisionIn(second) {
		t.Errorf("got %q at %s, want 2 at %s", read.body, revisionIn(read), revisionIn(second))
	}

	a.write(204, "PUT /v1/kv/a?key=empty", "", held)
	if r := a.want(200, "GET /v1/records/a", "", held); !strings.Contains(r.body, `{"key":"empty","value":""},{"key":"k","value":"Mg=="}`) {
		t.Errorf("list: %s", r.body)
	}

	last := a.write(204, "DELETE /v1/kv/a?key=k", "", held)
	a.want(404, "DELETE /v1/kv/a?key=k", "", held, revisionIn(last))

	a.want(428, "GET /v1/kv/a?key=k", "")
	a.want(403, "GET /v1/kv/b?key=k", "", held)
	a.write(204, "PUT /v1/kv/a?key=k", strings.Repeat("x", 1<<20), held)
	a.write(413, "PUT /v1/kv/a?key=k", strings.Repeat("x", 1<<20+1), held)
}

// The revision that comes with a lock is good for one write, even if the former holder wrote while this one waited.
func TestWritesNeedARevision(t *testing.T) {
	a := startAPIInMember(t, startMember(t))
	former := a.want(200, "POST /v1/locks/a?ttl=60", "")
	formerHeld := "Fencing-Token: " + former.text("sequencer")
	a.want(423, "POST /v1/locks/a?ttl=60&session=hold-next&wait=0.001", "")
	a.want(204, "PUT /v1/kv/a?key=k", "100", formerHeld, revisionIn(former))
	a.want(204, "DELETE /v1/locks/a", "", formerHeld)

	grant := a.want(200, "POST /v1/locks/a?ttl=60&session=hold-next&wait=30", "")
	held := "Fencing-Token: " + grant.text("sequencer")
	for _, write := range []string{"PUT /v1/kv/a?key=k", "DELETE /v1/kv/a?key=k"} {
		if r := a.want(428, write, "", held); !strings.Contains(r.text("detail"), "Fence-Revision") {
			t.Errorf("%s: got %s, want it to name the header", write, r.body)
		}
	}
	a.want(412, "PUT /v1/kv/a?key=k", "0", held, revisionIn(former))

	first := a.want(204, "PUT /v1/kv/a?key=k", "110", held, revisionIn(grant))
	a.want(412, "PUT /v1/kv/a?key=k", "110", held, revisionIn(grant))
	a.want(204, "PUT /v1/kv/a?key=k", "120", held, revisionIn(first))
	a.want(412, "PUT /v1/kv/a?key=k", "110", held, revisionIn(grant))
	a.commit(412, lockIn(held, grant.header.Get("Fence-Revision"), putIn("k", "110")))
	if got := a.want(200, "GET /v1/kv/a?key=k", "", held).body; got != "120" {
		t.Errorf("got %s, want 120", got)
	}

	other := a.want(200, "POST /v1/locks/b?ttl=60", "")
	a.commit(204, lockIn(other.text("sequencer"), other.header.Get("Fence-Revision"), putIn("k", "1")))
	for _, r := range []reply{a.want(200, "POST /v1/locks/c?shared=true", ""), a.want(200, "PUT /v1/locks/a", "", held)} {
		if got := r.header.Values("Fence-Revision"); got != nil {
			t.Errorf("%s: got the Fence-Revision %q, want none", r.body, got)
		}
	}
}

// A full store refuses every write but a release.
func TestFullStore(t *testing.T) {
	member := clustertest.StartConfig(t, clustertest.Config{Members: 1, Edit: func(_ int, cfg *cluster.Config) { cfg.Quota = 4 << 20 }})
	a := startGateway(t, member.Endpoints()...)
	held := a.take("a", "ttl=60")
	shared := a.take("b", "ttl=60&shared=true")
	a.take("c", "ttl=60&session=hold-x")

	for i, status := 1, 204; status != 507; i++ {
		put := fmt.Sprintf("PUT /v1/kv/a?key=%d", i)
		r := a.send(put, strings.Repeat("x", 512<<10), held, a.revisionFor(put, held))
		status = r.status
		if status != 204 && status != 507 {
			t.Fatalf("got %d %s", r.status, r.body)
		}
	}

	if r := a.write(507, "PUT /v1/kv/a?key=0", "v", held); !strings.Contains(r.body, "may have been applied") {
		t.Errorf("a write: got %s, want that it may have been applied", r.body)
	}
	for _, r := range []reply{a.want(507, "POST /v1/locks/new", ""), a.want(507, "PUT /v1/locks/a?ttl=7200", "", held)} {
		if strings.Contains(r.body, "applied") {
			t.Errorf("a request for a lock: got %s, want a plain refusal", r.body)
		}
	}

	a.write(507, "DELETE /v1/kv/a?key=1", "", held)
	a.want(200, "GET /v1/kv/a?key=1", "", held)

	a.want(204, "DELETE /v1/locks/a", "", held)
	a.want(204, "DELETE /v1/locks/b", "", shared)
	a.want(204, "DELETE /v1/locks/c?session=hold-x", "")
	a.want(409, "DELETE /v1/locks/a", "", held)
}
