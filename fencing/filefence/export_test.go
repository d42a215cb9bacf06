package filefence

import (
	"time"

	"github.com/fencelock/fencelock/fencing"
)

// OnStep arranges for step to be called before each externally visible step.
func (f *File) OnStep(step func(name string)) { f.step = step }

// SetTakeoverDelay sets how long to wait for a lock before taking it over.
func (f *File) SetTakeoverDelay(d time.Duration) { f.takeoverDelay = d }

// Encode returns a side file's text for seq, without its second line.
func Encode(seq fencing.Sequencer) string { return record{Sequencer: seq}.fenceLine() }

// Decode reads a side file's first line.
func Decode(line string) (fencing.Sequencer, error) {
	r, err := decode(line + record{}.countLine())
	return r.Sequencer, err
}

// RenameError returns the error for a rename of the file that has failed.
var RenameError = renameError
