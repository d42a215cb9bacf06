package conn

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// The file is rotated, and then is unusable several times in a row.
func TestLoginFallsBackOnTheLatestAcceptedJWT(t *testing.T) {
	const first, second, third, unknownKey, refused = "a.b.1", "a.b.2", "a.b.3", "a.b.unknown", "a.b.refused"
	answers := map[string]error{
		unknownKey: status.Error(codes.Unavailable, keys.JWTUnverified+"no known key has signed it"),
		refused:    status.Error(codes.InvalidArgument, keys.JWTRefused+"it has no subject"),
	}

	file := &jwtFile{path: filepath.Join(t.TempDir(), "token")}
	for i, step := range []struct {
		content string
		want    []string
	}{
		{first, []string{first}},
		{second, []string{second}},
		{unknownKey, []string{unknownKey, second}},
		{refused, []string{refused, second}},
		{"", []string{second}},
		{unknownKey, []string{unknownKey, second}},
		{third, []string{third}},
	} {
		require.NoError(t, os.WriteFile(file.path, []byte(step.content), 0o600))
		var sent []string
		err := file.logIn(func(r *pb.AuthenticateRequest) error {
			sent = append(sent, r.Password)
			return answers[r.Password]
		})
		if err != nil || !slices.Equal(sent, step.want) {
			t.Errorf("login %d: got %v after sending %q, want a success after %q", i+1, err, sent, step.want)
		}
	}

	if err := file.lastObstacle(); err != nil {
		t.Errorf("after the file has worked again: got the obstacle %q, want none", err)
	}
}
