package frameworks

import (
	"net/http"

	"github.com/labstack/echo/v4"

	"github.com/fencelock/fencelock/fencing/memfence"
)

func withEcho(fence *memfence.Fence, account echo.HandlerFunc) http.Handler {
	router := echo.New()
	router.HTTPErrorHandler = func(err error, c echo.Context) {
		if answer, ok := err.(*echo.HTTPError); !ok || answer.Code >= 500 {
			memfence.MarkUncertain(c.Request().Context())
		}
		router.DefaultHTTPErrorHandler(err, c)
	}
	router.Any("/accounts/:id", account)
	return fenced(fence, router) // not echo.WrapMiddleware, which returns before an error becomes a status
}
