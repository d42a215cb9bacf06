package filefence

import "time"

// OnStep arranges for step to be called before each externally visible step.
func (f *File) OnStep(step func(name string)) { f.step = step }

// SetPatience sets how long to wait for a lock before taking it over.
func (f *File) SetPatience(d time.Duration) { f.patience = d }

// Encode and Decode convert to and from the side file's text.
var (
	Encode = encode
	Decode = decode
)
