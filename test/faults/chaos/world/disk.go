//go:build linux

package world

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// diskSize has room for etcd's log, at most six files of 64 MiB, and for a database and
// its snapshots. Images are sparse, so unwritten space takes no room.
const diskSize = 768 << 20

// Disk is the file system of a member, PostgreSQL or Redis.
type Disk struct {
	at    string // the directory where it is mounted, or a plain one without an image
	image string // the path of the disk image, if any
}

// NewDisk creates a disk in a directory: as an image, which requires root and loop
// devices, or as a plain directory. Removing the world's directory unmounts it.
func NewDisk(folder, name string, image bool) (*Disk, error) {
	d := &Disk{at: filepath.Join(folder, name)}
	if err := os.Mkdir(d.at, 0o755); err != nil {
		return d, err
	}

	if image {
		d.image = d.at + ".img"
		if err := d.format(); err != nil {
			return d, err
		}
	}
	return d, d.createDataDir()
}

// createDataDir creates the owner's directory, which survives a power cut.
func (d *Disk) createDataDir() error {
	if err := os.Mkdir(d.Dir(), 0o700); err != nil {
		return err
	}
	return d.sync()
}

// sync stores everything written to the disk, even if its owner does not request it.
func (d *Disk) sync() error {
	if d.image == "" {
		return nil
	}
	f, err := os.Open(d.at)
	if err != nil {
		return err
	}
	defer f.Close()
	return unix.Syncfs(int(f.Fd()))
}

// format mounts an empty file system, leaving no background work to do; see Copy.
func (d *Disk) format() error {
	f, err := os.Create(d.image)
	if err != nil {
		return err
	}
	if err := errors.Join(f.Truncate(diskSize), f.Close()); err != nil {
		return err
	}

	if _, err := run("mkfs.ext4", "-q", "-F", "-m", "0", "-E", "lazy_itable_init=0,lazy_journal_init=0", d.image); err != nil {
		return err
	}
	return d.mount()
}

func (d *Disk) mount() error {
	_, err := run("mount", "-o", "loop", d.image, d.at)
	return err
}

// unmount waits until the last file of a killed owner is closed.
func (d *Disk) unmount() error {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	return Until(ctx, func() error {
		err := unix.Unmount(d.at, 0)
		if err == nil || errors.Is(err, unix.EBUSY) {
			return err
		}
		return Permanent{fmt.Errorf("unmount %s: %w", d.at, err)}
	})
}

// Dir returns the directory for the owner's data.
func (d *Disk) Dir() string { return filepath.Join(d.at, "data") }

// Copy saves what the disk would contain if the power failed now. Data that the owner has
// not synced may be missing. The owner must be paused.
func (d *Disk) Copy() error {
	for range 20 {
		before, err := d.writes()
		if err != nil {
			return err
		}
		if _, err := run("cp", "--sparse=always", d.image, d.copied()); err != nil {
			return err
		}

		// The kernel may write on its own meanwhile, which would make the copy inconsistent.
		if after, err := d.writes(); err != nil || (before == after && strings.HasSuffix(before, " 0")) {
			return err
		}
	}
	return fmt.Errorf("disk %s does not become idle", d.at)
}

// writes returns the number of writes and flushes so far, and of requests in flight.
func (d *Disk) writes() (string, error) {
	all := mounts()
	i := slices.IndexFunc(all, func(m mount) bool { return m.at == d.at })
	if i < 0 {
		return "", fmt.Errorf("%s is not mounted", d.at)
	}

	text, err := os.ReadFile(filepath.Join("/sys/block", filepath.Base(all[i].source), "stat"))
	if err != nil {
		return "", err
	}
	// Documentation/block/stat.rst: [4] write I/Os, [8] in flight, [15] flush I/Os.
	stat := strings.Fields(string(text))
	return stat[4] + " " + stat[15] + " " + stat[8], nil
}

func (d *Disk) copied() string { return d.image + ".copy" }

// Restore replaces the disk by the copy. The owner must have been killed.
func (d *Disk) Restore() error {
	if _, err := os.Stat(d.copied()); err != nil {
		return err
	}
	if err := d.unmount(); err != nil {
		return err
	}
	if err := os.Rename(d.copied(), d.image); err != nil {
		return errors.Join(err, d.mount())
	}
	return d.mount()
}

// Fill occupies all free space except about 1 MiB.
func (d *Disk) Fill() (free func() error, err error) {
	hog := filepath.Join(d.at, "hog")
	free = func() error { return os.Remove(hog) }
	f, err := os.Create(hog)
	if err != nil {
		return nil, err
	}
	defer f.Close()

	const left = 1 << 20
	for size := int64(0); ; {
		var fs unix.Statfs_t
		if err := unix.Fstatfs(int(f.Fd()), &fs); err != nil {
			return nil, errors.Join(err, free())
		}
		more := int64(fs.Bavail)*fs.Bsize - left
		if more <= 64<<10 { // the file's own index needs some space
			return free, nil
		}

		if err := unix.Fallocate(int(f.Fd()), 0, size, more); err != nil {
			return nil, errors.Join(err, free())
		}
		size += more
	}
}

// Wipe empties Dir. The owner must have ended.
func (d *Disk) Wipe() error {
	if err := os.RemoveAll(d.Dir()); err != nil {
		return err
	}
	return d.createDataDir()
}

// FolderPrefix, followed by the run's process ID, prefixes its directory names.
const FolderPrefix = "fencelock-chaos-"

// memory is the directory for disks if it has enough space.
const memory = "/dev/shm"

// newFolder creates the directory for disks and sockets. Other users must be able to read
// it, because servers do not run as root.
func newFolder() (string, error) {
	in := os.TempDir()
	var fs unix.Statfs_t
	const enough = 6 << 30 // five full disks, and a copy
	if unix.Statfs(memory, &fs) == nil && fs.Bavail*uint64(fs.Bsize) >= enough {
		in = memory
	}

	folder, err := os.MkdirTemp(in, fmt.Sprintf("%s%d-", FolderPrefix, os.Getpid()))
	if err != nil {
		return "", err
	}
	return folder, os.Chmod(folder, 0o755)
}

// removeOrphans removes what dead runs left behind, where permitted.
func removeOrphans() {
	names, _ := filepath.Glob("/run/netns/" + namespacePrefix + "*")
	for _, path := range names {
		if name := filepath.Base(path); orphan(name, namespacePrefix) {
			_ = ip("netns del %s", name)
		}
	}

	for _, in := range []string{memory, os.TempDir()} {
		folders, _ := filepath.Glob(filepath.Join(in, FolderPrefix+"*"))
		for _, folder := range folders {
			if orphan(filepath.Base(folder), FolderPrefix) {
				_ = removeFolder(folder)
			}
		}
	}
}

// orphan reports whether the process whose ID is in a name is dead.
func orphan(name, prefix string) bool {
	owner, _, _ := strings.Cut(strings.TrimPrefix(name, prefix), "-")
	pid, err := strconv.Atoi(owner)
	return err == nil && errors.Is(syscall.Kill(pid, 0), syscall.ESRCH)
}

// removeFolder removes a directory of disks, and unmounts what is still mounted there.
func removeFolder(folder string) error {
	for _, m := range mounts() {
		if strings.HasPrefix(m.at, folder+"/") {
			if err := unix.Unmount(m.at, unix.MNT_DETACH); err != nil {
				return fmt.Errorf("unmount %s: %w", m.at, err)
			}
		}
	}
	return os.RemoveAll(folder)
}

type mount struct{ at, source string }

// mounts reads /proc/self/mounts: source, directory, type, options.
func mounts() []mount {
	text, _ := os.ReadFile("/proc/self/mounts")
	var all []mount
	for line := range strings.Lines(string(text)) {
		if words := strings.Fields(line); len(words) > 1 {
			all = append(all, mount{words[1], words[0]})
		}
	}
	return all
}
