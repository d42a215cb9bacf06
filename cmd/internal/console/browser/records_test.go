package browser

import (
	"fmt"
	"net/url"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/fencelock/fencelock/internal/test/require"
)

func (f *fixture) putRecord(name, key, value string) {
	f.Helper()
	require.NoError(f, require.ErrOf(f.etcd.Put(f.Context(), f.space.Record(name, key), value)))
}

// A value is in the page only between Show and Hide. It stays there, even selected, while the page changes around it.
func TestRecords(t *testing.T) {
	t.Parallel()
	f := newFixture(t, 1)
	const name, value = "accounts/42", `{"amount":11000,"currency":"EUR"}`
	writer := require.Must(f.newClient("ledger-1:88").Lock(t.Context(), name))(t)
	require.Must(writer.KV().Put(t.Context(), "balance", []byte(value)))(t)
	require.NoError(t, writer.Unlock(t.Context()))
	f.putRecord(name, "owner", "Mara Keller")
	for i := range 24 {
		f.putRecord(name, fmt.Sprintf("statements/%d-%02d", 2025+i/12, 1+i%12), strings.Repeat("x", 900+i*371%2000))
	}

	b := newBrowser(t)
	const hidden = `document.querySelector(".records") && !document.documentElement.outerHTML.includes("EUR")`
	b.open(f.startConsole(false) + "/console/lock?name=" + name)
	b.awaitText("h1", "is free")
	b.awaitText("#records", "The first 10 of 26")
	b.awaitText("#records", "fencelock kv list accounts/42 --peek")
	b.awaitUpdate()
	b.awaitTrue(hidden)

	b.click(".records a")
	b.awaitText("#revealed pre", value)
	b.wantFitEverywhere("records")

	b.awaitTrue(`getSelection().selectAllChildren(document.querySelector("#revealed pre")) ?? true`)
	holder := require.Must(f.newClient("ledger-2:17").Lock(t.Context(), name))(t)
	for i := range 10 {
		f.putRecord(name, fmt.Sprint("a", i), "")
	}
	b.awaitText("h1", "is held")
	b.awaitText("#records", "The first 10 of 36")
	require.NoError(t, holder.Unlock(t.Context()))
	b.awaitText("h1", "is free")
	if got := do(b, chromedp.Evaluate[string](`getSelection().toString()`)); strings.TrimSpace(got) != value {
		t.Errorf("got the selection %q after the updates, want %q", got, value)
	}

	f.putRecord(name, "balance", "no more EUR")
	b.awaitText("#revealed pre", "no more EUR")
	b.click("#revealed a")
	b.awaitTrue(hidden)
}

// Whatever a record contains, its link leads to its value, and the page keeps its shape.
func TestHostileRecords(t *testing.T) {
	t.Parallel()
	f := newFixture(t, 1)
	const name = `it's  <b>"here"`
	records := []struct{ key, value, want string }{ // sorted by key
		{"\x00\r\n\xff&a=+#%", "\x1b[2J\r\n\xff", `"\x1b[2J\r\n\xff"`},
		{"<img src=x onerror=alert(1)>", "</pre><script>alert(2)</script>", "</pre><script>alert(2)</script>"},
		{"invoice\u202efdp.exe", "a" + strings.Repeat("\u0301", 200), "a\u0301"},
		{strings.Repeat("k", 1024), strings.Repeat("v", 1<<20), strings.Repeat("v", 1024)},
	}
	for _, r := range records {
		f.putRecord(name, r.key, r.value)
	}

	b := newBrowser(t)
	b.open(f.startConsole(false) + "/console/lock?name=" + url.QueryEscape(name))
	b.awaitText("#records", `fencelock kv list 'it'\''s  <b>"here"' --peek`)
	b.awaitText("#records", `"invoice\u202efdp.exe"`)
	for i, r := range records {
		b.awaitTrue(`document.readyState == "complete"`)
		b.click(fmt.Sprintf(".records tr:nth-child(%d) a", i+1))
		b.awaitText("#revealed pre", r.want)
		if n := do(b, chromedp.Evaluate[int](`document.querySelectorAll("img, script:not([src]), #records b").length`)); n != 0 {
			t.Errorf("the page has %d elements that a record has brought", n)
		}
	}
	b.awaitText("#revealed", "Only the first 1,024 bytes are shown.")
	b.wantFitEverywhere("hostile-records")
}
