package frameworks

import (
	"net/http"

	"github.com/labstack/echo/v4"

	"github.com/fencelock/fencelock/fencing/httpfence"
)

func withEcho(fence httpfence.Fence, account echo.HandlerFunc) http.Handler {
	router := echo.New()
	router.Any("/accounts/:id", account)
	return fenced(fence, router) // not echo.WrapMiddleware, which returns before an error becomes a status
}
