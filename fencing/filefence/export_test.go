package filefence

import "time"

// OnStep arranges for step to be called before each externally visible step.
func (f *File) OnStep(step func(name string)) { f.step = step }

// SetTakeoverDelay sets how long to wait for a lock before taking it over.
func (f *File) SetTakeoverDelay(d time.Duration) { f.takeoverDelay = d }

// Encode and Decode convert to and from the side file's text.
var (
	Encode = encode
	Decode = decode
)
