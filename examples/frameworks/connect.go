package frameworks

import (
	"context"
	"net/http"

	"connectrpc.com/connect"

	"github.com/fencelock/fencelock/fencing/httpfence"
	"github.com/fencelock/fencelock/fencing/memfence"
)

// withConnect fences the service that newHandler creates, as a generated NewAccountsServiceHandler does.
// The fence comes before the message is decoded, so the caller names the account in a header. A method that
// takes the account from its message must check it with fencing.ForGuard. Every POST counts as a write.
func withConnect(fence *memfence.Fence, newHandler func(connect.HandlerOption) http.Handler) http.Handler {
	guard := func(r *http.Request) string { return "accounts/" + r.Header.Get("Account") }
	return httpfence.Handler(guard, fence, newHandler(connect.WithInterceptors(reportUncertain{})))
}

// reportUncertain tells the fence of the codes that grpcfence takes for an unknown outcome. The fence
// cannot see them, because the gRPC protocols and all streams report their errors under the status 200.
type reportUncertain struct{}

func (reportUncertain) WrapUnary(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
		resp, err := next(ctx, req)
		report(ctx, err)
		return resp, err
	}
}

func (reportUncertain) WrapStreamingHandler(next connect.StreamingHandlerFunc) connect.StreamingHandlerFunc {
	return func(ctx context.Context, conn connect.StreamingHandlerConn) error {
		err := next(ctx, conn)
		report(ctx, err)
		return err
	}
}

func (reportUncertain) WrapStreamingClient(next connect.StreamingClientFunc) connect.StreamingClientFunc {
	return next
}

func report(ctx context.Context, err error) {
	if err == nil {
		return
	}
	switch connect.CodeOf(err) {
	case connect.CodeUnknown, connect.CodeUnavailable, connect.CodeDeadlineExceeded, connect.CodeCanceled:
		memfence.MarkUncertain(ctx)
	}
}
