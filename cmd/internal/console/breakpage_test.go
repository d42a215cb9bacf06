package console

import (
	"html"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/test/require"
)

// refuseBreak returns the address to which a break with an invalid reason leads, and the cookies that the browser gets.
func refuseBreak(t *testing.T, reason string, cookies ...*http.Cookie) (string, []*http.Cookie) {
	t.Helper()
	query := url.Values{"name": {"deploy"}, "token": {"7"}, "owner": {"first:1"}, "reason": {reason}}
	r, w := requestWith("POST", Path+"/break?"+query.Encode(), cookies), httptest.NewRecorder()
	require.Must(parseBreakForm(r))(t).redirectFailed(w, r, fencing.ErrMalformed)
	return w.Header().Get("Location"), w.Result().Cookies()
}

func requestWith(method, address string, cookies []*http.Cookie) *http.Request {
	r := httptest.NewRequest(method, address, nil)
	for _, cookie := range cookies {
		r.AddCookie(cookie)
	}
	return r
}

func failedBreakPage(address string, cookies []*http.Cookie) string {
	w := httptest.NewRecorder()
	serveFailedBreak(w, requestWith("GET", address, cookies))
	return html.UnescapeString(w.Body.String())
}

func TestLinkCannotInventTheOutcomeOfABreak(t *testing.T) {
	address, first := refuseBreak(t, " ")
	_, mine := refuseBreak(t, "\t", first...) // in another tab
	if page := failedBreakPage(address, mine); !strings.Contains(page, "deploy was not broken") {
		t.Errorf("got %s, want the outcome", page)
	}

	_, others := refuseBreak(t, " ")
	for name, page := range map[string]string{
		"no cookie":       failedBreakPage(address, nil),
		"another browser": failedBreakPage(address, others),
		"another outcome": failedBreakPage(strings.Replace(address, "failure=reason", "failure=broken", 1), mine),
		"another owner":   failedBreakPage(strings.Replace(address, "first", "second", 1), mine),
		"a prefix":        failedBreakPage(strings.Replace(address, "?", "?failure=broken&", 1), mine),
	} {
		if strings.Contains(page, "<form") || strings.Contains(page, "broken") {
			t.Errorf("%s: got %s, want neither a form nor an outcome", name, page)
		}
	}
}

func TestReasonThatIsCutGetsNoFalseSize(t *testing.T) {
	page := failedBreakPage(refuseBreak(t, strings.Repeat("€", 5000)))
	if !strings.Contains(page, "at most 512") || strings.Contains(page, "2046") {
		t.Errorf("got %s, want the limit, and not the size of what was kept", page)
	}
}
