package frameworks

import (
	"net/http"

	"github.com/gin-gonic/gin"

	"github.com/fencelock/fencelock/fencing/memfence"
)

func withGin(fence *memfence.Fence, account gin.HandlerFunc) http.Handler {
	router := gin.New()               // not gin.Default, whose recovery would hide panics from the fence
	router.ContextWithFallback = true // so that a *gin.Context carries the sequencer
	router.Use(func(c *gin.Context) {
		c.Next()
		if len(c.Errors) > 0 && c.Writer.Status()/100 != 4 {
			memfence.MarkUncertain(c)
		}
	})
	router.Any("/accounts/:id", account)
	return fenced(fence, router)
}
