package conn

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"sync"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/internal/input"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// jwtPlaceholder is the user name and password that etcd's client is given for a login by JWT. That client logs in only if
// it has both, and they cannot be changed later. The placeholder is never sent.
const jwtPlaceholder = "jwt"

// JWTError is a member's refusal of a JWT, with its reason. It matches [rpctypes.ErrAuthFailed].
type JWTError struct{ text string }

func (e *JWTError) Error() string { return e.text }
func (e *JWTError) Unwrap() error { return rpctypes.ErrAuthFailed }

// LoginError converts a member's refusal of a JWT to a [JWTError]. It returns any other error unchanged.
func LoginError(err error) error {
	if s, ok := status.FromError(err); ok && strings.HasPrefix(s.Message(), keys.JWTRefused) {
		return &JWTError{s.Message()}
	}
	return err
}

// jwtFile logs in with the JWT in a file.
type jwtFile struct {
	path string
	user atomic.Value // a string: the user that the last accepted JWT stands for

	mu       sync.Mutex
	piped    []byte // the content, if the file is a pipe
	accepted string // the last JWT that has worked
	obstacle error  // see lastObstacle
}

// content returns the file's current content. A pipe, such as /dev/stdin, can be read only once, so its content is cached.
func (f *jwtFile) content() ([]byte, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.piped != nil {
		return f.piped, nil
	}

	content, err := input.ReadFile(f.path)
	if info, statErr := os.Stat(f.path); err == nil && statErr == nil && !info.Mode().IsRegular() {
		f.piped = content
	}
	return content, err
}

var errNoJWT = errors.New("the JWT file is empty, or contains something else")

// read returns the file's JWT. Its errors omit the path, in case the user passed the JWT itself as the path.
func (f *jwtFile) read() (string, error) {
	content, err := f.content()
	if failure, ok := errors.AsType[*fs.PathError](err); ok {
		err = failure.Err
	}
	if err != nil {
		return "", fmt.Errorf("read the JWT file: %w", err)
	}

	text := strings.TrimSpace(string(content))
	if strings.Count(text, ".") != 2 || strings.ContainsFunc(text, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return "", errNoJWT
	}
	return text, nil
}

// logIn sends the file's current JWT. If that fails, it falls back to the last accepted JWT, which may still be valid.
// The file may be half written, or hold a JWT whose key the member cannot fetch yet.
func (f *jwtFile) logIn(send func(*pb.AuthenticateRequest) error) error {
	f.mu.Lock()
	previous := f.accepted
	f.mu.Unlock()

	current, err := f.read()
	if err != nil {
		err = status.Error(codes.Unavailable, keys.JWTUnverified+err.Error()) // the file may be back in a moment
	} else {
		err = LoginError(send(&pb.AuthenticateRequest{Password: current}))
	}
	_, refused := errors.AsType[*JWTError](err)
	unverified := strings.HasPrefix(status.Convert(err).Message(), keys.JWTUnverified)

	f.mu.Lock()
	switch {
	case err == nil:
		f.accepted, f.obstacle = current, nil
	case unverified:
		f.obstacle = err
	}
	f.mu.Unlock()

	if (refused || unverified) && previous != "" && previous != current && send(&pb.AuthenticateRequest{Password: previous}) == nil {
		return nil
	}
	return err
}

// lastObstacle returns why the JWT could not be checked, or nil. etcd's client retries such a login, and then reports only a timeout.
func (f *jwtFile) lastObstacle() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.obstacle
}
