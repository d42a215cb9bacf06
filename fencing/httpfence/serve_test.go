package httpfence_test

import (
	"bytes"
	"fmt"
	"io"
	"log"
	"mime/multipart"
	"net/http"
	"net/http/httptest"
	"net/http/httptrace"
	"net/textproto"
	"os"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fencelock/fencelock/fencing/httpfence"
	"github.com/fencelock/fencelock/fencing/memfence"
)

const aborted = "(aborted)"

// exchange sends a form to a new server, and describes the whole response, except for the headers that the fence sets.
func exchange(t *testing.T, h http.Handler, http2 bool, method string) string {
	t.Helper()
	server := httptest.NewUnstartedServer(h)
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.Config.Protocols = new(http.Protocols)
	server.Config.Protocols.SetHTTP1(!http2)
	server.Config.Protocols.SetUnencryptedHTTP2(http2)
	server.Start()
	defer server.Close()
	transport := &http.Transport{Protocols: server.Config.Protocols}
	defer transport.CloseIdleConnections()

	var hints []int
	ctx := httptrace.WithClientTrace(t.Context(), &httptrace.ClientTrace{Got1xxResponse: func(code int, _ textproto.MIMEHeader) error {
		hints = append(hints, code)
		return nil
	}})
	req, err := http.NewRequestWithContext(ctx, method, server.URL+"/accounts/42", strings.NewReader("balance=90"))
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set(httpfence.Header, guard+"#33")
	req.Header.Set("Content-Type", "application/x-www-form-urlencoded")

	resp, err := transport.RoundTrip(req)
	if err != nil {
		return aborted
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		return aborted
	}

	for _, name := range []string{"Date", "Cache-Control", "Fencing-Admitted"} {
		resp.Header.Del(name)
	}
	return fmt.Sprintf("%v %s %v %v %s", hints, resp.Status, resp.Header, resp.Trailer, body)
}

// plainHandlers returns handlers that use the features of net/http, and report what they observe in their responses.
func plainHandlers() map[string]http.HandlerFunc {
	return map[string]http.HandlerFunc{
		"nothing": func(http.ResponseWriter, *http.Request) {},
		"sniffed": func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "<html>") },
		"large":   func(w http.ResponseWriter, _ *http.Request) { w.Write(bytes.Repeat([]byte("0123456789"), 20_000)) },
		"form":    func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, r.FormValue("balance")) },
		"methods": func(w http.ResponseWriter, _ *http.Request) {
			for method := range reflect.TypeOf(w).Methods() {
				if method.Name != "Unwrap" {
					fmt.Fprintln(w, method.Name)
				}
			}
		},
		"controller": func(w http.ResponseWriter, _ *http.Request) {
			c := http.NewResponseController(w)
			fmt.Fprint(w, c.EnableFullDuplex(), c.SetReadDeadline(time.Time{}), c.SetWriteDeadline(time.Time{}), c.Flush())
		},
		"content": func(w http.ResponseWriter, r *http.Request) {
			http.ServeContent(w, r, "a.txt", time.Unix(1, 0), strings.NewReader(strings.Repeat("x", 5000)))
		},
		"hints": func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(http.StatusEarlyHints)
			w.WriteHeader(http.StatusCreated)
		},
		"trailers": func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Trailer", "Declared")
			io.WriteString(w, "90")
			w.Header().Set("Declared", "1")
			w.Header().Set(http.TrailerPrefix+"Undeclared", "2")
		},
		"a body that is not allowed": func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(http.StatusNoContent)
			if _, err := io.WriteString(w, "90"); err == nil {
				panic("no error")
			}
		},
		"a second status": func(w http.ResponseWriter, _ *http.Request) {
			io.WriteString(w, "90")
			http.Error(w, "too late", http.StatusInternalServerError)
		},
		"hijack": func(w http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
			conn, _, err := http.NewResponseController(w).Hijack()
			if err != nil {
				fmt.Fprint(w, err)
				return
			}
			defer conn.Close()
			io.WriteString(conn, "HTTP/1.1 202 Hijacked\r\n\r\n")
		},
		"panic": func(w http.ResponseWriter, _ *http.Request) {
			io.WriteString(w, "half")
			panic("bug")
		},
	}
}

// plainMiddleware returns ordinary middleware to wrap around the fence.
func plainMiddleware() map[string]func(http.Handler) http.Handler {
	return map[string]func(http.Handler) http.Handler{
		"none":           func(next http.Handler) http.Handler { return next },
		"TimeoutHandler": func(next http.Handler) http.Handler { return http.TimeoutHandler(next, time.Hour, "") },
		"a logger that recovers": func(next http.Handler) http.Handler {
			return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				defer func() { fmt.Fprintln(w, recover(), r.Pattern, r.Form, r.Context().Err()) }()
				next.ServeHTTP(w, r)
			})
		},
	}
}

func TestHandlersBehaveAsWithoutTheFence(t *testing.T) {
	for name, handler := range plainHandlers() {
		mux := http.NewServeMux()
		mux.Handle("/accounts/{id}", handler)

		for around, wrap := range plainMiddleware() {
			for _, http2 := range []bool{false, true} {
				for _, method := range []string{http.MethodPut, http.MethodGet, http.MethodHead} {
					want := exchange(t, wrap(mux), http2, method)
					inMemory := memfence.New(memfence.Config{Verify: memfence.Unverified})
					for _, fence := range []httpfence.Fence{httpfence.InHandler{}, inMemory} {
						if got := exchange(t, wrap(httpfence.Handler(always, fence, mux)), http2, method); got != want {
							t.Errorf("%s, middleware %s, HTTP/2 %v, %s, %T:\ngot  %.400q\nwant %.400q",
								name, around, http2, method, fence, got, want)
						}
					}
				}
			}
		}
	}
}

func TestServerRemovesTheFilesOfAnUpload(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("TMPDIR", dir)
	wantFiles := func(when string, want int) {
		if files, err := os.ReadDir(dir); len(files) != want || err != nil {
			t.Errorf("%s: got %d files, %v, want %d", when, len(files), err, want)
		}
	}

	server := httptest.NewServer(httpfence.Handler(always, httpfence.InHandler{},
		http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			_ = r.ParseMultipartForm(1)
			wantFiles("in the handler", 1)
		})))
	defer server.Close()

	var body bytes.Buffer
	form := multipart.NewWriter(&body)
	file, err := form.CreateFormFile("dump", "dump")
	if err != nil {
		t.Fatal(err)
	}
	io.WriteString(file, "more than one byte")
	form.Close()

	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, server.URL, &body)
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set(httpfence.Header, guard+"#33")
	req.Header.Set("Content-Type", form.FormDataContentType())
	resp, err := server.Client().Do(req)
	if err != nil {
		t.Fatal(err)
	}
	resp.Body.Close()

	server.Close() // waits for the request to end
	wantFiles("afterwards", 0)
}

// slowCaller takes a minute for each write.
type slowCaller struct{ http.ResponseWriter }

func (s slowCaller) Write(p []byte) (int, error) {
	time.Sleep(time.Minute)
	return s.ResponseWriter.Write(p)
}

// Middleware may keep the handler's writer, as echo does. The guard is free by then, so the caller may take its time.
func TestWriterOutlastsTheHandler(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var kept http.ResponseWriter
		w := httptest.NewRecorder()
		r := httptest.NewRequest(http.MethodPut, "/", nil)
		serveOlder(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { kept = w }), slowCaller{w}, r)
		if _, err := io.WriteString(kept, "no such account"); err != nil || w.Body.String() != "no such account" {
			t.Errorf("got %q, %v, want the text", w.Body, err)
		}
	})
}
