package frameworks

import (
	"net/http"

	"github.com/go-chi/chi/v5"
	"github.com/go-chi/chi/v5/middleware"

	"github.com/fencelock/fencelock/fencing/httpfence"
)

func withChi(fence httpfence.Fence, account http.HandlerFunc) http.Handler {
	router := chi.NewRouter()
	router.Use(middleware.Recoverer)
	router.Handle("/accounts/{id}", httpfence.Handler(guard, fence, account))
	return router
}
