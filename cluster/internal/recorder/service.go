package recorder

import (
	"context"
	"encoding/json"
	"errors"
	"hash/maphash"
	"io/fs"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/server/v3/auth"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/fencelock/fencelock/cluster/internal/admission"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/wait"
	"github.com/fencelock/fencelock/internal/wire/history"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// Register adds the methods that package history names to a server, behind the server's interceptors.
func (r *Recorder) Register(server *grpc.Server) {
	server.RegisterService(&grpc.ServiceDesc{
		ServiceName: history.Service,
		Methods:     []grpc.MethodDesc{method(history.Method, r.serveRead), method(history.TailMethod, r.serveTail)},
	}, nil)
}

// method returns a gRPC method whose request and answer are JSON.
func method[Request, Answer any](name string, serve func(context.Context, Request) (Answer, error)) grpc.MethodDesc {
	serveJSON := func(ctx context.Context, text any) (any, error) {
		var req Request
		if err := json.Unmarshal(text.(*wrapperspb.BytesValue).Value, &req); err != nil {
			return nil, status.Error(codes.InvalidArgument, err.Error())
		}
		answer, err := serve(ctx, req)
		if err != nil {
			return nil, err
		}
		return wrapperspb.Bytes(appendJSON(nil, answer)), nil
	}

	info := &grpc.UnaryServerInfo{FullMethod: "/" + history.Service + "/" + name}
	handle := func(_ any, ctx context.Context, decode func(any) error, intercept grpc.UnaryServerInterceptor) (any, error) {
		var text wrapperspb.BytesValue
		if err := decode(&text); err != nil {
			return nil, err
		}
		return intercept(ctx, &text, info, serveJSON)
	}
	return grpc.MethodDesc{MethodName: name, Handler: handle}
}

// DelayCompaction is an interceptor that lets the members record the newest revisions before a client has them
// compacted, as "fencelock alarm clear" does. The members' own compactions keep the newest revisions anyway.
func DelayCompaction(ctx context.Context, req any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
	if _, ok := req.(*pb.CompactionRequest); ok {
		wait.Sleep(ctx, 4*busyPoll)
	}
	return next(ctx, req)
}

func (r *Recorder) serveRead(ctx context.Context, req history.Request) (history.Page, error) {
	req.Limit = min(max(req.Limit, 1), history.MaxPage)
	if len(req.Kinds) > maxKinds {
		return history.Page{}, status.Error(codes.InvalidArgument, "too many kinds of events")
	}

	user := admission.User(ctx)
	visible, err := r.authorize(&user, req.Subject)
	if err != nil {
		return history.Page{}, err
	}
	if slices.Contains(req.Kinds, history.Admin) && !visible(history.Event{Kind: history.Admin}) {
		return history.Page{}, rpctypes.ErrGRPCPermissionDenied // an empty page would imply that no actions took place
	}
	upToDate := r.catchUp(ctx, req.Until)

	done, err := r.readTurns.take(ctx, user.Username)
	if err != nil {
		return history.Page{}, status.FromContextError(err).Err()
	}
	defer done()

	page, err := read(ctx, r.cfg.Dir, req, selectFor(req, visible), r.progress.Load(), upToDate)
	if ctx.Err() != nil {
		return history.Page{}, status.FromContextError(ctx.Err()).Err()
	}
	if err != nil {
		return history.Page{}, r.reportUnreadable(err)
	}

	page.First = r.first.Load()
	page.Cluster, page.Member = uint64(r.node.Server.Cluster().ID()), uint64(r.node.Server.MemberID())
	return page, nil
}

// reportUnreadable logs an error from reading the files, unless it was the last one logged, and returns it as a status.
func (r *Recorder) reportUnreadable(err error) error {
	text := err.Error()
	if errors.Is(err, fs.ErrPermission) {
		text += "; the files must belong to the user that the member runs as"
	}
	if r.unreadable.Swap(text) != text {
		r.node.Log.Warn("cannot read the history; locks are not affected", zap.String("error", text))
	}

	failure := status.New(codes.Aborted, "cannot read its history: "+text)
	failure, _ = failure.WithDetails(wrapperspb.UInt64(uint64(r.node.Server.MemberID()))) // fails only for the code OK
	return failure.Err()
}

// checkSubject returns the namespace of a valid subject.
func checkSubject(req history.Subject) (keys.Space, error) {
	space, err := keys.NewSpace(req.Namespace)
	if err != nil {
		return space, err
	}
	for _, key := range []string{space.Claim("a", 1, 1), space.Seal(keys.SealLocation("a", false), 1)} {
		if parseKey(key).Space != space {
			return space, errors.New(`no history is kept of a namespace with "lock", "semaphore", "fence" or "kv" after a "/"`)
		}
	}

	if req.Name != "" {
		return space, fencing.CheckName(req.Name)
	}
	return space, fencing.CheckPrefix(req.Prefix)
}

// authorize returns a function that reports whether an event belongs to a request, and the user may see it. The user
// needs the right to read the claims of all the locks that the request names, or of all its semaphores.
// Administrative actions belong only to a request for all locks.
func (r *Recorder) authorize(user *auth.AuthInfo, req history.Subject) (func(history.Event) bool, error) {
	space, err := checkSubject(req)
	if err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}

	mayRead := func(ranges ...keys.Range) error {
		for _, some := range ranges {
			if err := r.node.Server.AuthStore().IsRangePermitted(user, []byte(some.From), []byte(some.To)); err != nil {
				return err
			}
		}
		return nil
	}

	var locks, semaphores error
	if req.Name != "" {
		locks, semaphores = mayRead(keys.PrefixRange(space.Queue(req.Name))), mayRead(keys.PrefixRange(space.Permits(req.Name)))
	} else {
		locks, semaphores = mayRead(space.LockRanges(req.Prefix)...), mayRead(space.SemaphoreRanges(req.Prefix)...)
	}
	actions := mayRead(r.cfg.Space.LockRanges("")...)
	switch {
	case errors.Is(errors.Join(locks, semaphores, actions), auth.ErrAuthOldRevision):
		return nil, rpctypes.ErrGRPCAuthOldRevision
	case locks != nil && semaphores != nil:
		return nil, rpctypes.ErrGRPCPermissionDenied
	}

	return func(e history.Event) bool {
		if e.Kind == history.Admin {
			return req.Name == "" && req.Prefix == "" && actions == nil
		}
		named := e.Lock == req.Name || (req.Name == "" && strings.HasPrefix(e.Lock, req.Prefix))
		allowed := (e.Mode == keys.Permit && semaphores == nil) || (e.Mode != keys.Permit && locks == nil)
		return named && allowed && e.Namespace == namespaceOf(space)
	}, nil
}

// catchUp waits until the files are complete up to until, or up to now if until is zero or in the future, and reports
// whether they are. It gives up without a quorum, or if the recorder is far behind.
func (r *Recorder) catchUp(ctx context.Context, until time.Time) bool {
	reached := func(t time.Time) bool {
		live := r.progress.Load()
		return live != nil && live.current.After(t)
	}
	if !until.IsZero() && reached(until) {
		return true
	}
	if !r.confirm(ctx) {
		return false
	}

	ctx, cancel := context.WithTimeout(ctx, maxLag)
	defer cancel()
	confirmed := time.Now()
	for !reached(confirmed) && wait.Sleep(ctx, busyPoll/5) {
	}
	return reached(confirmed)
}

// turns lets one request at a time read the files, so that readers take no more than one processor. Each user has at
// most one request in the shared queue, so a user who sends many requests delays another user by only one.
type turns struct {
	seed    maphash.Seed
	users   [64]chan struct{} // per-user locks, indexed by a hash of the name
	reading chan struct{}
}

func newTurns() *turns {
	t := &turns{seed: maphash.MakeSeed(), reading: make(chan struct{}, 1)}
	for i := range t.users {
		t.users[i] = make(chan struct{}, 1)
	}
	return t
}

// take waits for a user's turn, which lasts until done is called.
func (t *turns) take(ctx context.Context, user string) (done func(), _ error) {
	own := t.users[maphash.String(t.seed, user)%uint64(len(t.users))]
	select {
	case own <- struct{}{}:
	case <-ctx.Done():
		return nil, ctx.Err()
	}

	select {
	case t.reading <- struct{}{}:
		return func() {
			<-t.reading
			<-own
		}, nil
	case <-ctx.Done():
		<-own
		return nil, ctx.Err()
	}
}
