package groupcommit

const (
	MaxInFlight = maxInFlight
	MaxBacklog  = maxBacklog
)

var (
	ErrUseHandler = errUseHandler
	IsStep        = isStep
)
