package fences

import (
	"context"
	"database/sql"
	"net/http"
	"net/http/httptest"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing/httpfence"
	"github.com/fencelock/fencelock/fencing/sqlfence"
)

func overHTTP(ctx context.Context, locks *client.Client, fence *sqlfence.Fence, db *sql.DB) error {
	mux := http.NewServeMux()
	guard := func(r *http.Request) string { return "accounts/" + r.PathValue("id") } // the lock name for a request
	withdraw := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		err := fence.Do(r.Context(), db, guard(r), func(tx *sql.Tx) error { // the context carries the caller's token
			_, err := tx.ExecContext(r.Context(), "UPDATE accounts SET balance = balance - 10 WHERE id = $1", r.PathValue("id"))
			return err
		})
		if err != nil {
			httpfence.WriteError(w, err)
		}
	})
	mux.Handle("POST /accounts/{id}/withdraw", httpfence.Handler(guard, httpfence.InHandler{}, withdraw))
	server := httptest.NewServer(mux)
	defer server.Close()

	sender := &http.Client{Transport: httpfence.Transport{}} // sends the sequencer in ctx
	post := func(ctx context.Context) error {
		req, err := http.NewRequestWithContext(ctx, http.MethodPost, server.URL+"/accounts/42/withdraw", nil)
		if err != nil {
			return err
		}
		resp, err := sender.Do(req)
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		return httpfence.Error(resp)
	}
	return overtaken(ctx, locks, "accounts/42", post)
}
