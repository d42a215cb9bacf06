package trust

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"go.uber.org/zap"

	"github.com/fencelock/fencelock/internal/secure/certs"
	"github.com/fencelock/fencelock/internal/wait"
)

// EtcdFiles are the files that a member gives to etcd by their paths. etcd reads all of them when it starts, and those of
// the peer port again to connect to a peer. It does not decode them: behind a byte order mark it finds no key, and it
// silently skips the first certificate of a chain or a bundle.
type EtcdFiles struct {
	Ports  []Files
	Tokens AuthTokens
}

// Check returns an error for each file in which etcd would miss a certificate or key. It skips those that it cannot read.
func (f EtcdFiles) Check() error {
	type use struct{ path, blocks string }
	uses := []use{{f.Tokens.KeyFile, "KEY"}, {f.Tokens.PublicKeyFile, "KEY"}}
	for _, port := range f.Ports {
		uses = append(uses, use{port.CertFile, "CERTIFICATE"}, use{port.KeyFile, "KEY"}, use{port.CAFile, "CERTIFICATE"})
	}

	refused := map[string]error{} // ports may share a file
	for _, u := range uses {
		if err := certs.CheckUndecoded(u.path, u.blocks); err != nil {
			refused[u.path] = fmt.Errorf("a member's etcd cannot read %w", err)
		}
	}

	var errs []error
	for _, path := range slices.Sorted(maps.Keys(refused)) {
		errs = append(errs, refused[path])
	}
	return errors.Join(errs...)
}

// Watch checks the files at intervals until ctx ends, and warns whenever it finds other faults than before.
func (f EtcdFiles) Watch(ctx context.Context, log *zap.Logger) {
	var logged string
	for wait.Sleep(ctx, reloadInterval) {
		if err := f.Check(); err == nil {
			logged = ""
		} else if logged != err.Error() {
			logged = err.Error()
			log.Warn("until you repair its files, this member cannot restart, and may be unable to connect to its peers", zap.Error(err))
		}
	}
}
