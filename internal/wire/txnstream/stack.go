package txnstream

// stackBytes is a little less than the stack that a goroutine needs for one request.
const stackBytes = 6 << 10

// GrowStack grows a new goroutine's stack to the size that a request needs. The runtime would otherwise double the stack
// several times, copying all of its frames each time. That took 5% of a busy member's time, and more of a client's.
func GrowStack() { largeFrame(-1) }

// largeFrame has a large frame, which it does not touch if i is negative.
//
//go:noinline
func largeFrame(i int) byte {
	if i < 0 {
		return 0
	}
	var frame [stackBytes]byte
	frame[i] = 1
	return frame[i/2]
}
