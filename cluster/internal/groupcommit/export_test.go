package groupcommit

import "time"

const (
	MaxInFlight = maxInFlight
	MaxBacklog  = maxBacklog
)

var (
	ErrUseHandler = errUseHandler
	IsClaimTxn    = isClaimTxn
)

// DivideTimeout shortens the wait for an entry. etcd's own setting cannot be changed while etcd runs.
func (p *Proposer) DivideTimeout(by time.Duration) {
	timeout := p.timeout() / by
	p.timeout = func() time.Duration { return timeout }
}
