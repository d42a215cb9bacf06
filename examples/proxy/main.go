// Proxy puts a fence in front of an HTTP service that cannot be changed. Callers take the
// lock and send its sequencer, as httpfence.Transport does.
//
//	fencelock server &
//	go run ./proxy -lock ledger -service http://127.0.0.1:9000 -listen 127.0.0.1:8080
//
// The service knows nothing of tokens, so the proxy has to keep a newer holder out until
// the service has finished the older one's work. It never hangs up on the service:
//
//   - It reads a whole request before the fence, and a whole answer before it passes it on,
//     so a caller that stops or dies cannot break the exchange.
//   - After -timeout, the caller is told that the outcome is unknown. The proxy goes on
//     waiting for the service, and the guard stays closed.
//   - If the connection breaks during a write, nobody knows when the service finishes. The
//     guard stays closed until you restart the proxy. If the service has a hard limit on the
//     time for a request, pass that as -settle, and the guard opens after it.
//
// The fence is in memory. Run one proxy, let nobody else reach the service, and restart the
// proxy only when the service is idle. The service must have finished a write when its answer
// ends, and must not write on GET, HEAD or OPTIONS.
package main

import (
	"context"
	"flag"
	"log"
	"net/http"
	"net/url"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing/memfence"
)

func main() {
	listen := flag.String("listen", "127.0.0.1:8080", "where to serve")
	service := flag.String("service", "http://127.0.0.1:9000", "the scheme and address of the service")
	lock := flag.String("lock", "ledger", "the lock that guards the service")
	timeout := flag.Duration("timeout", 30*time.Second, "how long a caller waits for its answer")
	settle := flag.Duration("settle", 0, "the longest that the service can work on a request; 0 means that there is no limit")
	flag.Parse()
	target, err := url.Parse(*service)
	if err != nil {
		log.Fatal(err)
	}
	cfg, err := client.ConfigFromEnv()
	if err != nil {
		log.Fatal(err)
	}
	locks, err := client.New(cfg)
	if err != nil {
		log.Fatal(err)
	}
	p := &proxy{service: target, lock: *lock, timeout: *timeout, settle: *settle, running: context.Background()}
	handler := p.handler(memfence.New(memfence.Config{Verify: locks.Check}))
	server := &http.Server{Addr: *listen, Handler: handler, ReadTimeout: time.Minute}
	log.Fatal(server.ListenAndServe())
}
