package archive

import (
	"context"
	"encoding/json"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/history"
)

// Two members take turns to hang. The follower waits for each hang once, and returns to a member that it has left.
func TestTailStaysWithTheMemberThatAnswers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := &Members{conn: new(conn.Conn), cluster: 1}
		var hung int
		for member := range 2 {
			answer := grpc.WithUnaryInterceptor(func(ctx context.Context, _ string, _, reply any, _ *grpc.ClientConn,
				_ grpc.UnaryInvoker, _ ...grpc.CallOption) (err error) {
				if member == hung {
					<-ctx.Done()
					return ctx.Err()
				}
				reply.(*wrapperspb.BytesValue).Value, err = json.Marshal(history.Tail{Cluster: 1})
				return err
			})
			plaintext := grpc.WithTransportCredentials(insecure.NewCredentials())
			m.all = append(m.all, require.Must(grpc.NewClient("member", plaintext, answer))(t))
		}
		m.addresses = m.all
		defer m.Close()

		for round := range 4 {
			hung = round % 2
			for _, want := range []time.Duration{tailTimeout, 0} {
				began := time.Now()
				_, err := m.Tail(t.Context(), history.TailRequest{})
				if took := time.Since(began); err != nil || took != want {
					t.Fatalf("round %d: got %v after %v, want an answer after %v", round, err, took, want)
				}
			}
		}
	})
}
