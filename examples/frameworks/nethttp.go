package frameworks

import (
	"net/http"

	"github.com/fencelock/fencelock/fencing/httpfence"
)

func guard(r *http.Request) string { return "accounts/" + r.PathValue("id") }

func fenced(fence httpfence.Fence, accounts http.Handler) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("/accounts/{id}", httpfence.Handler(guard, fence, accounts))
	return mux
}
