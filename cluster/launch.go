package cluster

import (
	"errors"
	"fmt"
	"slices"
	"syscall"
	"time"

	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/cluster/internal/admission"
)

// requestWorkers is the number of goroutines that are kept for requests. A new one for each
// request would first have to grow its stack: that takes a twentieth of a busy member's time.
// If all are in use, new ones are started.
const requestWorkers = 128

// launch starts etcd in a goroutine that failStop can end. What etcd had opened by then stays
// open until the process exits.
func (m *Member) launch() error {
	cfg, err := embedConfig(m.cfg)
	if err != nil {
		return err
	}
	cfg.PeerTLSInfo.AllowedCNs = m.peerNames
	cfg.ZapLoggerBuilder = embed.NewZapLoggerBuilder(m.fatal.guard(bounded(m.log.Named("etcd"))))
	cfg.GRPCAdditionalServerOptions = slices.Concat(
		cfg.GRPCAdditionalServerOptions,
		[]grpc.ServerOption{grpc.NumStreamWorkers(requestWorkers), grpc.ChainUnaryInterceptor(m.answerClusterID)},
		m.gate.options(), // holds requests back until m.etcd is set
		m.behalfOptions(),
		admission.Options(admission.Config{
			Server:       func() *etcdserver.EtcdServer { return m.etcd.Server },
			LeaseKeys:    func(id int64) int { return leaseKeys(m.etcd.Server, id) },
			Election:     m.cfg.Election,
			PasswordCost: m.cfg.PasswordCost,
			RootLease:    DefragLease,
		}),
		[]grpc.ServerOption{grpc.ChainStreamInterceptor(m.confirmRenewals)},
	)
	started := make(chan error, 1)
	go func() {
		err := errEnded
		defer func() {
			if p := recover(); p != nil {
				err = fmt.Errorf("etcd panicked: %v", p)
			}
			started <- err
		}()
		m.etcd, err = embed.StartEtcd(cfg)
		if err == nil {
			m.checkpoints = newCheckpointer(m.etcd.Server) // at once: peers may forward renewals before the member is ready
		}
	}()
	return m.launched(started)
}

// errEnded means that failStop has ended the goroutine.
var errEnded = errors.New("etcd aborted during startup")

func (m *Member) launched(started <-chan error) error {
	select {
	case err := <-started:
		return m.explainStart(err)
	case <-m.fatal.died:
	}
	timer := time.NewTimer(stopWait)
	defer timer.Stop()
	select {
	case err := <-started:
		return m.explainStart(err)
	case <-timer.C: // etcd waits for the goroutine that died
		return m.fatal.cause()
	}
}

func (m *Member) explainStart(err error) error {
	if errors.Is(err, errEnded) {
		return m.fatal.cause()
	}
	return explainListen(err)
}

func explainListen(err error) error {
	if errors.Is(err, syscall.EADDRINUSE) {
		return fmt.Errorf("%w; another process is listening there: stop it, or use another port", err)
	}
	return err
}
