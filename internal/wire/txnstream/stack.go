package txnstream

// stackBytes is a little less than the stack that a goroutine needs for one request.
const stackBytes = 6 << 10

// GrowStack gives a new goroutine the stack that it needs for a request. The runtime would otherwise double the stack
// several times, and copy all of its frames each time: that took a twentieth of a busy member's time, and more of a client's.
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
