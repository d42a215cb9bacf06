package kubernetes

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/go-logr/logr"
	core "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/leaderelection"
	"k8s.io/client-go/tools/leaderelection/resourcelock"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/manager"
	metricsserver "sigs.k8s.io/controller-runtime/pkg/metrics/server"

	fencelock "github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kubefence"
	"github.com/fencelock/fencelock/test/require"
)

// newManager returns a manager that cannot overwrite what a later leader has written.
func newManager(ctx context.Context, cfg *rest.Config, opts ctrl.Options) (manager.Manager, error) {
	lock, err := kubefence.NewLease(ctx, cfg, "default", opts.LeaderElectionID)
	if err != nil {
		return nil, err
	}
	opts.LeaderElection, opts.LeaderElectionResourceLockInterface = true, lock
	return ctrl.NewManager(cfg, opts)
}

// newQueuedManager is the same with a lock of a fencelock cluster.
func newQueuedManager(ctx context.Context, cfg *rest.Config, opts ctrl.Options, locks *fencelock.Client) (manager.Manager, error) {
	lock, err := kubefence.NewElection(ctx, cfg, locks, "default/"+opts.LeaderElectionID)
	if err != nil {
		return nil, err
	}
	opts.LeaderElection, opts.LeaderElectionResourceLockInterface = true, lock
	// By default, a manager that has lost the lock works on for another 12 seconds.
	renew, retry := time.Second, 200*time.Millisecond
	opts.RenewDeadline, opts.RetryPeriod = &renew, &retry
	return ctrl.NewManager(cfg, opts)
}

// manager returns a "lease", "fencelock" or "no fence" (plain controller-runtime) manager.
func (s *server) manager(ctx context.Context, kind string, opts ctrl.Options) (manager.Manager, error) {
	cfg := s.config(s.operator)
	switch kind {
	case "lease":
		return newManager(ctx, cfg, opts)
	case "fencelock":
		locks, err := s.locks()
		if err != nil {
			return nil, err
		}
		return newQueuedManager(ctx, cfg, opts, locks)
	}
	opts.LeaderElection, opts.LeaderElectionNamespace = true, "default"
	return ctrl.NewManager(cfg, opts)
}

const (
	leaseDuration = 3 * time.Second
	renewDeadline = 2 * time.Second
	retryPeriod   = time.Second
)

// manage is one replica of an operator: the leader writes every 5 ms.
func manage() error {
	ctrl.SetLogger(logr.Discard())
	ctx, s := context.Background(), fromEnvironment()
	lease, renew, retry := leaseDuration, renewDeadline, retryPeriod
	mgr, err := s.manager(ctx, os.Getenv("LOCK"), ctrl.Options{
		LeaderElectionID: os.Getenv("ACCOUNT"), LeaseDuration: &lease, RenewDeadline: &renew, RetryPeriod: &retry,
		Metrics: metricsserver.Options{BindAddress: "0"},
	})
	if err != nil {
		return err
	}
	work := func(ctx context.Context) error {
		ticker := time.NewTicker(5 * time.Millisecond)
		defer ticker.Stop()
		for i := 0; ctx.Err() == nil; i++ {
			cm := &core.ConfigMap{ObjectMeta: meta.ObjectMeta{Namespace: "default", Name: os.Getenv("ACCOUNT")}}
			patch := fmt.Appendf(nil, `{"data":{"balance":"%d %d"}}`, os.Getpid(), i)
			err := kubefence.Error(mgr.GetClient().Patch(ctx, cm, client.RawPatch("application/merge-patch+json", patch)))
			if err != nil {
				fmt.Println("refused:", err)
			} else {
				fmt.Println("wrote", cm.ResourceVersion)
			}
			<-ticker.C
		}
		return nil
	}
	if err := mgr.Add(manager.RunnableFunc(work)); err != nil {
		return err
	}
	return mgr.Start(ctx)
}

// A controller-runtime manager is paused until another leads, then resumed. The fence
// refuses all it writes before it notices; without a fence, every write is admitted.
func TestManager(t *testing.T) {
	s := api(t)
	for _, kind := range []string{"lease", "fencelock", "no fence"} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			account := s.newAccount(t)
			start := func() child { return s.child(t, "manager", "LOCK="+kind, "ACCOUNT="+account) }
			a := start()
			if got := a.line(t); !strings.HasPrefix(got, "wrote") {
				t.Fatalf("the first leader: %s", got)
			}
			b := start()
			require.NoError(t, a.Process.Signal(syscall.SIGSTOP))
			var overtaken int // b has written from this resourceVersion on
			if got := b.line(t); !scan(got, &overtaken) {
				t.Fatalf("the second leader: %s", got)
			}
			require.NoError(t, a.Process.Signal(syscall.SIGCONT))
			late, refused, version := 0, 0, 0
			for {
				line, err := a.lines.ReadString('\n')
				if err != nil {
					break // it noticed and exited
				}
				if scan(line, &version) && version > overtaken {
					late++
				}
				if strings.Contains(line, fencing.ErrStale.Error()) {
					refused++
				}
			}
			t.Logf("late writes: %d admitted, %d refused", late, refused)
			if (late > 0) != (kind == "no fence") {
				t.Errorf("%d late writes of the first leader were admitted", late)
			}
		})
	}
}

func scan(line string, version *int) bool {
	_, err := fmt.Sscanf(line, "wrote %d", version)
	return err == nil
}

// Each term has a higher token, even if the Lease was deleted, and none runs into the
// next.
func TestTerms(t *testing.T) {
	s := api(t)
	leases := s.admin().CoordinationV1().Leases("default")
	name, last := s.newAccount(t), fencing.Token(0)
	term := func() *kubefence.Lease {
		l, err := kubefence.NewLease(t.Context(), s.config(s.operator), "default", name)
		require.NoError(t, err)
		return l
	}
	var before *kubefence.Lease
	for i := range 3 {
		l := term()
		record := resourcelock.LeaderElectionRecord{HolderIdentity: l.Identity(), LeaseDurationSeconds: 15}
		require.NoError(t, l.Create(t.Context(), record))
		if got := l.Sequencer(); got.Lock != "default/"+name || got.Token <= last {
			t.Errorf("term %d: got %v, want a token above %v", i, got, last)
		}
		last = l.Sequencer().Token
		if err := l.Update(t.Context(), record); err != nil || l.Sequencer().Token != last {
			t.Errorf("renewed: %v, %v, want the same token %v", err, l.Sequencer(), last)
		}
		if before != nil { // as client-go does when it cannot renew
			if _, _, err := before.Get(t.Context()); err != nil {
				t.Fatal(err)
			}
			record.HolderIdentity = before.Identity()
			if err := before.Update(t.Context(), record); !errors.Is(err, kubefence.ErrOver) {
				t.Errorf("the holder before took the Lease again: %v", err)
			}
		}
		before = l
		require.NoError(t, leases.Delete(t.Context(), name, meta.DeleteOptions{}))
		if err := l.Create(t.Context(), record); !errors.Is(err, kubefence.ErrOver) {
			t.Errorf("created again: %v", err)
		}
	}
}

// A leader that resigns hands over leadership, with either lock.
func TestRelease(t *testing.T) {
	s := api(t)
	locks, err := s.locks()
	require.NoError(t, err)
	defer locks.Close()
	name := s.newAccount(t)
	lease := func() (termLock, error) {
		return kubefence.NewLease(t.Context(), s.config(s.operator), "default", name)
	}
	election := func() (termLock, error) { return kubefence.NewElection(t.Context(), s.config(s.operator), locks, name) }
	for _, newLock := range []func() (termLock, error){lease, election} {
		var last fencing.Token
		for range 2 {
			lock, err := newLock()
			require.NoError(t, err)
			ctx, stop := context.WithCancel(t.Context())
			leaderelection.RunOrDie(ctx, leaderelection.LeaderElectionConfig{
				Lock: lock, LeaseDuration: time.Hour, RenewDeadline: time.Minute, RetryPeriod: retryPeriod, ReleaseOnCancel: true,
				Callbacks: leaderelection.LeaderCallbacks{OnStartedLeading: func(context.Context) { stop() }, OnStoppedLeading: func() {}},
			})
			if got := lock.Sequencer().Token; got <= last {
				t.Errorf("%T: got the token %v after %v", lock, got, last)
			}
			last = lock.Sequencer().Token
		}
	}
}

type termLock interface {
	resourcelock.Interface
	Sequencer() fencing.Sequencer
}

// A manager stops soon after it has lost its lock, because the next one starts at once.
func TestLostElection(t *testing.T) {
	s := api(t)
	locks, err := s.locks()
	require.NoError(t, err)
	defer locks.Close()
	opts := ctrl.Options{LeaderElectionID: "lost-election", Metrics: metricsserver.Options{BindAddress: "0"}}
	mgr, err := newQueuedManager(t.Context(), s.config(s.operator), opts, locks)
	require.NoError(t, err)
	ended := make(chan error, 1)
	go func() { ended <- mgr.Start(t.Context()) }()
	<-mgr.Elected()
	lock, err := locks.Inspect(t.Context(), "default/lost-election")
	require.NoError(t, err)
	require.NoError(t, locks.Break(t.Context(), lock.Name, lock.Holders[0].Token, ""))
	select {
	case err := <-ended:
		if err == nil {
			t.Error("the manager ended without an error")
		}
	case <-time.After(8 * time.Second): // with the defaults it takes 12
		t.Error("the manager still works, without the lock")
	}
}

// A controller that may not send sequencers fails when it starts, not when it leads.
func TestNoPermission(t *testing.T) {
	s := api(t)
	_, err := kubefence.NewLease(t.Context(), s.config(s.account(t, "forgotten")), "default", "forgotten")
	if !apierrors.IsForbidden(err) || !strings.Contains(err.Error(), "default:forgotten needs permission to impersonate itself") {
		t.Errorf("got %v, want what is missing", err)
	}
}
