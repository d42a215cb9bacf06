package frameworks

import (
	"net/http"

	"github.com/gin-gonic/gin"

	"github.com/fencelock/fencelock/fencing/httpfence"
)

func withGin(fence httpfence.Fence, account gin.HandlerFunc) http.Handler {
	router := gin.New()               // not gin.Default, whose recovery would hide panics from the fence
	router.ContextWithFallback = true // so that a *gin.Context carries the sequencer
	router.Any("/accounts/:id", account)
	return fenced(fence, router)
}
