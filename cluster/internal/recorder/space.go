package recorder

import (
	"errors"
	"io/fs"
	"os"

	"github.com/fencelock/fencelock/cluster/internal/disk"
)

// A member exits if etcd finds its disk full, and all members write the same history. So the history gives way. It
// does that as etcd grows, and keeps free only what etcd takes at once.

// spare is room for what the file system needs beyond the bytes of a write.
const spare = 1 << 20

var errNoRoom = errors.New("the disk is nearly full")

// reserve returns how many bytes the history has to leave to etcd. That is none while etcd's volume has enough,
// so that a history on a volume of its own can fill that.
func (c Config) reserve() int64 {
	info, err := os.Stat(c.Store)
	if err != nil {
		return 0
	}
	reserve := disk.LogReserve + info.Size()
	if free, known := disk.Free(c.Store); !known || free >= reserve {
		return 0
	}
	return reserve
}

// makeRoom removes the oldest segments until need more bytes can be written, or returns errNoRoom. It keeps the
// newest, which says where the record ends.
func (w *writer) makeRoom(need int64) error {
	free, known := disk.Free(w.cfg.Dir)
	missing := need + spare + w.cfg.reserve() - free
	if !known || missing <= 0 {
		return nil
	}
	all, err := listSegments(w.cfg.Dir)
	if err != nil {
		return err
	}
	for ; missing > 0; all = all[1:] {
		if len(all) <= 1 {
			return errNoRoom
		}
		path := all[0].path(w.cfg.Dir)
		if info, err := os.Stat(path); err == nil {
			missing -= info.Size()
		}
		if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		w.gaveWay = true
	}
	return nil
}

// MakeRoom gives etcd the room that it needs to start, if the disk has filled up while the member was stopped.
func (r *Recorder) MakeRoom() {
	if r.cfg.reserve() > 0 {
		w := &writer{cfg: r.cfg}
		_ = w.makeRoom(0) // the recording meets the same error, and logs it
		r.warnIfGaveWay(w)
	}
}

// warnIfGaveWay logs the first time that segments have gone for lack of space.
func (r *Recorder) warnIfGaveWay(w *writer) {
	if w.gaveWay && !r.gaveWay {
		r.gaveWay = true
		r.node.Log.Warn("the disk is nearly full: the oldest history is deleted before it reaches its limits")
	}
}
