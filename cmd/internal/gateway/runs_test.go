package gateway_test

import (
	"strings"
	"testing"
)

// Ticks for the tests.
const (
	monday  = "2026-01-05T00:00:00Z"
	tuesday = "2026-01-06T00:00:00Z"
)

// wantBody checks that the body contains all parts.
func (r reply) wantBody(t *testing.T, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(r.body, part) {
			t.Errorf("got %s, want it to contain %s", r.body, part)
		}
	}
}

func TestRunsOverHTTP(t *testing.T) {
	a := startAPIInMember(t, startMember(t))
	const start, finish, release = "POST /v1/runs/job?tick=", "PUT /v1/runs/job?outcome=", "DELETE /v1/locks/job"

	ann := a.take("job", "ttl=60&owner=ann")
	a.want(409, finish+"succeeded", "", ann).wantBody(t, "#not-started")
	a.want(200, start+monday, "", ann).wantBody(t, `"outcome":"running"`, `"owner":"ann"`)
	a.want(200, finish+"failed&error=no+disk", "", ann).wantBody(t, `"outcome":"failed"`, `"error":"no disk"`, `"duration_ms":`)
	a.want(204, release, "", ann)

	ben := a.take("job", "ttl=60&owner=ben")
	a.want(200, start+"2026-01-05T01:00:00%2B01:00", "", ben).wantBody(t, monday)
	a.want(200, finish+"succeeded", "", ben)
	a.want(204, release, "", ben)
	a.want(200, "GET /v1/locks/job", "").wantBody(t, `"holders":[]`, `"last_run":{"tick":"`+monday+`","outcome":"succeeded","owner":"ben"`)

	cid := a.take("job", "ttl=60&owner=cid")
	a.want(409, start+monday, "", cid).wantBody(t, "#skipped", `"run":{"tick":"`+monday+`","outcome":"succeeded","owner":"ben"`)
	a.want(200, start+tuesday+"&at_most_once=true", "", cid)
	a.want(204, release, "", cid)

	dan := a.take("job", "ttl=60")
	a.want(409, finish+"succeeded", "", cid)
	a.want(409, start+tuesday, "", dan).wantBody(t, "#skipped", `"outcome":"interrupted"`)
	a.want(409, start+monday, "", dan).wantBody(t, "#skipped", "the later tick "+tuesday)

	// With at_most_once, a failure uses the tick up, unless the job never ran.
	const once = "POST /v1/runs/once?at_most_once=true&tick=" + monday
	for _, outcome := range []string{"failed&never_ran=true", "failed"} {
		held := a.take("once", "ttl=60")
		a.want(200, once, "", held)
		a.want(200, "PUT /v1/runs/once?outcome="+outcome, "", held)
		a.want(204, "DELETE /v1/locks/once", "", held)
	}
	a.want(409, once, "", a.take("once", "ttl=60")).wantBody(t, "#skipped")
}

func TestTicksOverHTTP(t *testing.T) {
	a := startAPIInMember(t, startMember(t))
	const tick, nightly = "GET /v1/tick?now=2026-01-05T00:59:58Z&", "cron=0+2+*+*+*&zone=Europe/Berlin"

	a.want(200, tick+nightly, "").wantBody(t, `"tick":"2026-01-05T02:00:00+01:00"`, `"wait":86400`)
	a.want(200, tick+"every=86400&utc_offsets=3600,3600", "").wantBody(t, monday)
	a.want(400, tick+"every=86400&utc_offsets=3600,7200", "").wantBody(t, "#invalid-tick", "name the zone")
	a.want(200, tick+"every=7d", "").wantBody(t, `"tick":"2026-01-01T00:00:00Z"`, `"wait":604800`)
	a.want(400, tick+"every=0", "").wantBody(t, "#invalid-tick", "7 days")
	a.want(400, tick+"every=172800", "").wantBody(t, "#invalid-tick", "1 day or 7 days")
	a.want(400, tick+"cron=0+3+*/2+*+mon", "").wantBody(t, "#invalid-tick", "the other day field")
	a.want(400, tick+"every=2700", "").wantBody(t, "*/45 * * * *")
	a.want(400, tick+"cron=0+0+30+2+*", "").wantBody(t, "never fires")
	a.want(400, "GET /v1/tick?now=9999-12-31T23:59:59Z&every=60", "").wantBody(t, "the caller's clock")

	held := a.take("job", "ttl=60")
	a.want(400, "POST /v1/runs/job?cron=often&tick="+monday, "", held).wantBody(t, "#invalid-tick")
	a.want(200, "POST /v1/runs/job?"+nightly+"&tick="+monday, "", held).
		wantBody(t, `"schedule":"0 2 * * * (Europe/Berlin)"`, `"overdue_at":`)
}

// A proxy may deliver a request again at any later time.
func TestDuplicatesOfRunRequests(t *testing.T) {
	a := startAPIInMember(t, startMember(t))
	const start, succeed = "POST /v1/runs/job?tick=", "PUT /v1/runs/job?outcome=succeeded"
	first := a.take("job", "ttl=60")

	started := a.want(200, start+monday, "", first)
	a.want(200, start+monday, "", first).wantBody(t, started.body)

	finished := a.want(200, succeed, "", first)
	a.want(200, succeed, "", first).wantBody(t, finished.body)
	a.want(200, "PUT /v1/runs/job?outcome=failed", "", first).wantBody(t, finished.body)

	a.want(409, start+monday, "", first).wantBody(t, "#skipped")
	a.want(400, start+tuesday, "", first).wantBody(t, "#invalid-tick") // or a duplicate of succeed would finish it
	a.want(204, "DELETE /v1/locks/job", "", first)

	a.want(200, start+tuesday, "", a.take("job", "ttl=60"))
	a.want(409, start+monday, "", first)
	a.want(409, succeed, "", first)
	a.want(200, "GET /v1/locks/job", "").wantBody(t, `"tick":"`+tuesday+`","outcome":"running"`)
}

func TestBadRunRequests(t *testing.T) {
	a := startAPIInMember(t, startMember(t))
	held := a.take("job", "ttl=60")
	for _, tick := range []string{
		"now", "2026-01-05T01:00:00+01:00", "2026-01-05T00:00:00.5Z", "0001-01-01T00:00:00Z", "2999-01-01T00:00:00Z",
	} {
		a.want(400, "POST /v1/runs/job?tick="+tick, "", held).wantBody(t, "#invalid-tick")
	}

	a.want(422, "POST /v1/runs/job", "", held)
	a.want(428, "POST /v1/runs/job?tick="+monday, "")
	a.want(403, "POST /v1/runs/other?tick="+monday, "", held)
	a.want(400, "POST /v1/runs/shared?tick="+monday, "", a.take("shared", "ttl=60&shared=true"))

	a.want(422, "PUT /v1/runs/job", "", held)
	a.want(422, "PUT /v1/runs/job?outcome=running", "", held)
	a.want(400, "PUT /v1/runs/job?outcome=succeeded&error=x", "", held)
	a.want(400, "PUT /v1/runs/job?outcome=succeeded&never_ran=true", "", held)

	if r := a.want(200, "GET /v1/locks/job", ""); strings.Contains(r.body, "last_run") {
		t.Errorf("got %s, want no run", r.body)
	}
}
