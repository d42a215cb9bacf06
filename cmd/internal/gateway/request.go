package gateway

// This file refuses requests that would otherwise be misunderstood without an error.

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"path"
	"strings"
	"time"
)

// onlyWellFormed serves a request only if all of it will be honored.
func onlyWellFormed(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if refusal := checkRequest(w, r); refusal != nil {
			refusal.write(w)
			return
		}
		next.ServeHTTP(w, r)
	})
}

func checkRequest(w http.ResponseWriter, r *http.Request) *problem {
	switch p := r.URL.Path; {
	case path.Clean(p) != p && !isPage(r): // the mux would redirect, and clients would follow with a GET, whose 200 grants no lock
		return newProblem(http.StatusBadRequest, "invalid-name", `the path has a segment that is empty, "." or ".."`)
	case !strings.HasPrefix(p, "/v1/"):
		return nil
	case !strings.HasPrefix(p, "/v1/kv/") && !takesJSON(p) && hasBody(w, r):
		return newProblem(http.StatusBadRequest, "body", "this request takes no body: put its parameters in the query string")
	}

	if err := checkQuery(r.URL.RawQuery); err != nil {
		return newProblem(http.StatusBadRequest, "invalid-query", err.Error())
	}
	if r.Method != http.MethodGet && r.Method != http.MethodHead { // a full response to a read is always right
		if err := checkWriteHeaders(r.Header); err != nil {
			return newProblem(http.StatusBadRequest, "header", err.Error())
		}
	}
	return nil
}

// hasBody reports whether a request has a body that is not empty. The server notices that a
// client has disconnected only after it has read the whole body.
func hasBody(w http.ResponseWriter, r *http.Request) bool {
	if r.ContentLength >= 0 {
		return r.ContentLength > 0
	}
	n, err := io.ReadFull(r.Body, make([]byte, 1))
	_ = http.NewResponseController(w).SetReadDeadline(time.Time{}) // the request may wait
	return n > 0 || !errors.Is(err, io.EOF)
}

// checkQuery refuses the parameters that huma would drop: one with a bad escape, the second one with a name, and one without
// a value, unless no value follows it. [url.ParseQuery] is too strict for this, because it refuses a semicolon in a value.
func checkQuery(query string) error {
	seen := map[string]string{}
	for rest := query; rest != ""; {
		var parameter string
		parameter, rest, _ = strings.Cut(rest, "&")
		escapedName, escapedValue, hasValue := strings.Cut(parameter, "=")
		name, badName := url.QueryUnescape(escapedName)
		value, badValue := url.QueryUnescape(escapedValue)

		switch earlier, repeated := seen[name]; {
		case badName != nil || badValue != nil:
			return fmt.Errorf("the parameter %.60q has a bad escape: write %% as %%25", parameter)
		case repeated && earlier != value:
			return fmt.Errorf("the parameter %.60q has two values: pass it once, and separate the items of a list with commas", name)
		case name != "" && !hasValue && strings.Contains(rest, "="):
			return fmt.Errorf("the parameter %.60q has no value: add one, such as =true", name)
		}
		seen[name] = value
	}
	return nil
}

// checkWriteHeaders refuses the standard headers that make a write conditional, or say that its body is not the whole value.
// If-Modified-Since and If-Range apply only to reads (RFC 9110), and some clients add the first to every request to get past caches.
func checkWriteHeaders(header http.Header) error {
	const (
		conditional = "to write only if no record has changed since your read, send the Fence-Revision of that read"
		partial     = "send the whole value"
	)
	for _, unsupported := range []struct{ name, advice string }{
		{"If-Match", conditional},
		{"If-None-Match", conditional},
		{"If-Unmodified-Since", conditional},
		{"Content-Range", partial},
		{"Range", partial},
	} {
		if header.Values(unsupported.name) != nil {
			return fmt.Errorf("the header %s is not supported: leave it out, and %s", unsupported.name, unsupported.advice)
		}
	}

	// Some clients put a charset into this header, so only the codings count that would change the body.
	for coding := range strings.SplitSeq(strings.Join(header.Values("Content-Encoding"), ","), ",") {
		switch strings.ToLower(strings.TrimSpace(coding)) {
		case "gzip", "x-gzip", "deflate", "compress", "br", "zstd":
			return errors.New("the header Content-Encoding is not supported: leave it out, and send the value as it is to be stored")
		}
	}
	return nil
}
