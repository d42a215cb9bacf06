//go:build system

package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf16"
	"unicode/utf8"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/test/internal/workers"
)

// These are the verdicts on a name or a list. The second one stands for the language's usual error for a bad argument.
const (
	validName   = "valid"
	invalidName = "invalid"
)

// heldName is held throughout the test, so a call that takes it before it has checked the other names never returns.
const heldName = "names/a"

// singleNames returns the names to try, by their verdict.
func singleNames() map[string][]string {
	return map[string][]string{
		validName: {
			"names/ two  words+1 ", "names/%", "names/%2F%2e", "names/?a=b&c;d", `names/\"{}`, "names/.../.a/@a/a@/@Seal",
			"names/é🔒\u00a0\u2028\ufeff\ufffd", "names/[objects]/at 0x/GMT+1", "names/Etc GMT+1",
			"names/[object storage]", "names/meet at 0x10", "names/null.example/undefined.txt/None.txt",
			"names/null-island/not-null/is_null/nullable", "names/undefined-behavior/x-NaN/NaNo", "names/None-such/allowNone/none",
			"names/christopher.null/dev-null/account_null", "names/is-undefined/a.undefined/a_undefined/x-Invalid Date",
			"names/jane.Doe@abc.example/j.Doe@db-1.example/ann@cafe12", "names/Api@1a2b3c4/app@sha256:1b6d3586", "names/Optionals",
			strings.Repeat("n", 255), strings.Repeat("é", 126) + "/nn", strings.Repeat("🔒", 63) + "nnn",
		},
		invalidName: {
			"", "/", "/a", "a/", "a//b", ".", "..", "a/./b", "a/..", "@", "a/@/b", "a/@seal", "@broken/a", "a#1",
			"a\x00b", "a\n", "\ta", "a\x1f", "a\x7f", "a\u0085", "a\u009f", "a\xff", "\xed\xa0\x80",
			strings.Repeat("n", 256), strings.Repeat("é", 128), strings.Repeat("🔒", 64),
		},
	}
}

// printedNames returns names with what a language prints for an object or a missing value, and the clients that refuse each.
// All others must accept it, so that its records stay within reach.
func printedNames() map[string][]string {
	python, javaScript, java := []string{"Python"}, []string{"JavaScript"}, []string{"Java"}
	return map[string][]string{
		"names/None":                        python,
		"names/account-None/x":              python,
		"names/account.None":                python,
		"names/<Account object at 0x7f3a>":  python,
		"names/<built-in function id>":      python,
		"names/undefined":                   javaScript,
		"names/account:undefined:x":         javaScript,
		"names/NaN":                         javaScript,
		"names/Invalid Date":                javaScript,
		"names/[object Object]":             javaScript,
		"names/00:00:00 GMT+0100 (CET)":     javaScript,
		"names/00:00:00 GMT-0500 (EST)":     javaScript,
		"names/null":                        {"JavaScript", "Java"},
		"names/account:null/x":              {"JavaScript", "Java"},
		"null:names":                        {"JavaScript", "Java"},
		"names/com.example.Account@1b6d358": java,
		"names/Bank$Account@1b6d3586-daily": java,
		"names/[B@1b6d3586":                 java,
		"names/Optional.empty":              java,
		"names/Optional[42]":                java,
	}
}

// printedInputs returns inputs of requests, and the clients that refuse each, because it is only an object's default text.
func printedInputs() map[string][]string {
	return map[string][]string{
		"<Account object at 0x7f3a>":      {"Python"},
		"[object Object]":                 {"JavaScript"},
		"[object Object],[object Object]": {"JavaScript"},
		"com.example.Account@1b6d3586":    {"Java"},
		"[B@1b6d3586":                     {"Java"},

		"":                 nil,
		"null":             nil,
		"None":             nil,
		"undefined":        nil,
		"[object storage]": nil,
		"Tue Jan 05 2027 10:00:00 GMT+0100 (CET)":                             nil,
		"[object Object] is shown in place of [object Array]":                 nil,
		`{"log": "<Account object at 0x7f3a>, com.example.Account@1b6d3586"}`: nil,
	}
}

// nameLists returns the lists to try, by their verdict.
func nameLists() map[string][][]string {
	var most []string
	for i := range client.MaxLocks {
		most = append(most, fmt.Sprint("names/b", i))
	}

	return map[string][][]string{
		validName: {{"names/b"}, most},
		invalidName: {
			{},
			{heldName, "names/b", "names/b"},
			{heldName, "names/b#"},
			{heldName, "names/b\xff"},
			append([]string{heldName}, most...),
		},
	}
}

// nameCalls tries the calls of one client that take one name, or those that take a list, and returns a verdict for each call.
type nameCalls func(list bool, names ...string) []string

func TestWhichNamesClientsRefuse(t *testing.T) {
	t.Parallel()
	member := require.Must(sharedRig(t).startCluster(clusterConfig{}))(t)
	t.Cleanup(member.close)
	c := require.Must(client.New(client.Config{Endpoints: member.Endpoints, TTL: time.Minute, RequestTimeout: testTimeout}))(t)
	defer c.Close()
	require.Must(c.Lock(t.Context(), heldName))(t)

	clients := map[string]func(*testing.T) nameCalls{
		"Go":           func(t *testing.T) nameCalls { return goNameCalls(t, c) },
		"command line": func(t *testing.T) nameCalls { return commandNameCalls(t, member) },
		"HTTP":         func(t *testing.T) nameCalls { return httpNameCalls(t, member) },
	}
	for _, l := range nameWorkers() {
		clients[l.name] = workerNameCalls(member, l)
	}

	for name, start := range clients {
		t.Run(name, func(t *testing.T) {
			calls := start(t)
			check := func(want string, list bool, names ...string) {
				if got := calls(list, names...); slices.ContainsFunc(got, func(verdict string) bool { return verdict != want }) {
					t.Errorf("%d names, beginning with %.40q: got %v, want all %s", len(names), names[:min(len(names), 3)], got, want)
				}
			}

			for want, names := range singleNames() {
				for _, name := range names {
					check(want, false, name)
				}
			}
			for printed, refusers := range printedNames() {
				want := validName
				if slices.Contains(refusers, name) {
					want = invalidName
				}
				check(want, false, printed)
				check(want, true, "names/b", printed)
			}
			for want, lists := range nameLists() {
				for _, names := range lists {
					check(want, true, names...)
				}
			}
		})
	}
}

func TestWhichRequestsClientsRefuse(t *testing.T) {
	t.Parallel()
	member := require.Must(sharedRig(t).startCluster(clusterConfig{}))(t)
	t.Cleanup(member.close)

	for _, l := range nameWorkers() {
		t.Run(l.name, func(t *testing.T) {
			w := startWorker(t, l, patient, member.HTTP)
			check := func(id, input string, refusers []string) {
				want := validName
				if slices.Contains(refusers, l.name) {
					want = invalidName
				}
				if got := w.do(ok, "request", encodeName(id), encodeName(input)); got != want {
					t.Errorf("the ID %q with the input %q: got %s, want %s", id, input, got, want)
				}
			}

			for printed, refusers := range printedNames() {
				check(strings.TrimPrefix(printed, "names/"), "10", refusers)
			}
			for _, id := range []string{"dev-null", "is-undefined", "x_NaN", "None-such", "a//b#1"} {
				check(id, "10", nil)
			}
			for input, refusers := range printedInputs() {
				check("id", input, refusers)
			}
		})
	}
}

func goNameCalls(t *testing.T, c *client.Client) nameCalls {
	return func(list bool, names ...string) []string {
		ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
		defer cancel()
		verdict := func(lock interface{ Unlock(context.Context) error }, err error) string {
			switch {
			case errors.Is(err, client.ErrInvalidName):
				return invalidName
			case err != nil:
				return err.Error()
			}
			require.NoError(t, lock.Unlock(ctx))
			return validName
		}

		if list {
			return []string{verdict(c.AcquireAll(ctx, names, client.Options{}))}
		}
		return []string{
			verdict(c.Lock(ctx, names[0])),
			verdict(c.AcquireShared(ctx, names[0], client.Options{})),
			verdict(c.Semaphore(names[0], 2).Acquire(ctx, client.Options{})),
		}
	}
}

func commandNameCalls(t *testing.T, member *cluster) nameCalls {
	return func(_ bool, names ...string) []string {
		if strings.Contains(strings.Join(names, ""), "\x00") { // no argument can contain it
			return nil
		}

		flags := []string{"lock", "--endpoints", member.Endpoints[0], "--ttl=1m", "--request-timeout=1m", "--wait=1m"}
		cmd := exec.CommandContext(t.Context(), sharedRig(t).binary, slices.Concat(flags, names, []string{"--", "true"})...)
		out, err := cmd.CombinedOutput()
		switch {
		case err == nil:
			return []string{validName}
		case cmd.ProcessState.ExitCode() == 125:
			return []string{invalidName}
		}
		return []string{string(out)}
	}
}

func httpNameCalls(t *testing.T, member *cluster) nameCalls {
	return func(list bool, names ...string) []string {
		if list { // each request takes one lock
			return nil
		}

		path := strings.ReplaceAll(url.PathEscape(names[0]), "%2F", "/")
		req := require.Must(http.NewRequestWithContext(t.Context(), http.MethodPost, member.HTTP[0]+"/v1/locks/"+path+"?ttl=1&wait=50", nil))(t)
		resp := require.Must(http.DefaultClient.Do(req))(t)
		defer resp.Body.Close()
		switch resp.StatusCode {
		case http.StatusOK:
			return []string{validName}
		case http.StatusBadRequest:
			return []string{invalidName}
		}
		return []string{resp.Status}
	}
}

// nameWorkers returns the workers in testdata/names. Their commands are "one NAME", "all NAME..." and "request ID INPUT", and they
// answer with the verdicts.
func nameWorkers() []language {
	const dir = "testdata/names/"
	java := slices.Concat([]string{"java"}, workers.JavaOptions(), []string{dir + "Names.java"})
	return []language{
		{name: "Python", command: []string{python, dir + "names.py"}, prepare: needPython},
		{name: "JavaScript", command: []string{"node", dir + "names.mjs"}, prepare: needJavaScript},
		{name: "Java", command: java, prepare: needJava},
	}
}

func workerNameCalls(member *cluster, l language) func(*testing.T) nameCalls {
	return func(t *testing.T) nameCalls {
		w := startWorker(t, l, patient, member.HTTP)
		return func(list bool, names ...string) []string {
			command := []string{"one"}
			if list {
				command = []string{"all"}
			}
			for _, name := range names {
				command = append(command, encodeName(name))
			}
			return strings.Split(w.do(ok, command...), " ")
		}
	}
}

// encodeName returns "x", followed by the name's UTF-16 in hex. A byte that is not valid UTF-8 becomes a lone surrogate.
func encodeName(name string) string {
	var units []uint16
	for name != "" {
		r, size := utf8.DecodeRuneInString(name)
		if r == utf8.RuneError && size == 1 {
			units = append(units, 0xdc00+uint16(name[0]))
		} else {
			units = utf16.AppendRune(units, r)
		}
		name = name[size:]
	}

	word := []byte("x")
	for _, unit := range units {
		word = fmt.Appendf(word, "%04x", unit)
	}
	return string(word)
}
