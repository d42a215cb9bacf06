// Package filefence fences a whole file. Only a holder whose token has not been overtaken
// can read, write, append to or delete it.
//
// # Where the fence is stored
//
// Next to the file is a side file, "report.json.fence", with two lines:
//
//	fence 1 reports/daily#1234 d28d6d02
//	5c1f09e2a7b3d846 0000000000000003
//
// The first line consists of the format's version, the sequencer that raised the fence last, and a
// CRC-32 of the sequencer. The second counts that holder's changes. The lock named in the side file
// guards the file. It is set by the first operation, or by [Config].Guard; from then on, a
// sequencer of another lock gets fencing.ErrWrongGuard. The side file is never removed, not even
// with the file, because without it there is no fence. If it is empty or its checksum is wrong,
// nobody is admitted. That cannot happen in normal operation, because a side file is written in
// full before it is moved into place.
//
// # One atomic step
//
// Every operation holds a flock(2) on the side file from the check to the change, so the two are
// atomic for all processes on the machine. All slow work happens before the lock is taken:
//
//	prepare   if the token is higher, call Verify and write a new side file;
//	          write a new file; fsync both
//	lock      flock the side file, and make sure that it still has its name
//	check     lower: refuse    equal: continue    higher:
//	raise     rename the new side file, which is already locked; fsync the directory
//	change    count the change; rename the new file; fsync the directory
//
// The fence is on disk before the data becomes visible. A crash between two steps leaves
// either the old file or the new one, either the old fence or the raised one, and perhaps
// prepared files such as "report.json.fence.ID.data", which the next operation that
// raises the fence removes.
//
// The file is replaced, never changed in place, so appending copies it. Its mode and owner are
// kept, and on Linux its ACL, or its lack of one: a directory's default ACL applies only when the
// file is created. Other extended attributes and the setuid, setgid and sticky bits are lost. So are
// the ACLs of macOS and the BSDs, so restrict access to the directory there.
//
// # Changes that fail
//
// A change is a single rename. The only errors that prove that it did not happen are those before
// the rename, and a rename that fails because a name is missing or of the wrong kind, permission is
// denied, or the file system is full, read-only or mounted at that name. Every other error from the
// rename, such as EIO, and every error after it is [fencing.ErrUncertain].
//
// If another process changes the file or takes over first, the operation retries with backoff.
// After a minute of retries, it returns [fencing.ErrUnavailable].
//
// # Restored or modified files
//
// For each holder and path, the process remembers the count and the file's size and modification
// time. If the fence or its count has decreased, or the file has changed and the count has not,
// then somebody has restored, removed, rotated or edited the file or its side file, and the holder
// gets [fencing.ErrFenceLost] from then on. The next holder starts from the current state. A change
// by another process with the same token can hide the loss, and the process may forget a holder
// once 50,000 others have used its fences since that holder's last operation.
//
// # Links
//
// Whoever can write to the directory could plant a link, and have a more privileged process read,
// replace or remove something else. So an operation opens the directory once, as an [os.Root], and
// refuses a symbolic link in place of the file, the side file or a directory of the fence. Links
// on the way to the directory are followed. Read and Append refuse a file that has a hard link,
// and a change refuses a side file that has one. Write and Delete only affect the file's own name.
//
// # Several users
//
// The users of a group can share a file if the group may read and write it (Config.Mode 0660),
// and write to its directory, which must not have the sticky bit. Their umasks do not matter. A
// new file gets the directory's group. Only root can keep a file's owner, so such a file belongs
// to whoever has written it last. If the group may not write the file, an operation that cannot
// keep the owner fails. Reading raises the fence, and needs the same rights as writing.
//
// On Linux, an ACL can take the group's place. When the file passes to another owner or group, its
// ACL names the former ones, so that they keep their rights.
//
// Anyone who can write to the directory could replace the side file, so the side file is readable
// and writable by all such users, whatever the file's mode, unless the directory has the sticky bit.
// It therefore does not matter which user comes first, or when the file is shared. If the directory
// is shared later, the side file's permissions are updated when its owner next raises the fence.
//
// # Stopped processes
//
// A process that is stopped while it holds the lock does not release it. After waiting
// for two seconds, another process removes everything that others have prepared, replaces
// the side file with one of its own, and thereby has the lock. When the stopped process
// continues, it finds nothing to rename: it starts over, and is refused if it has been
// overtaken.
//
// # Limitations
//
// Programs that open the file without this package bypass the fence. They only ever see
// complete versions of the file, but may see one by a holder that is about to be
// overtaken, and they can write at any time.
//
// flock works between the processes of one machine. On a network file system, a lock can be
// lost while its holder is alive, and other machines may see changes late. Every operation
// therefore refuses NFS, SMB, CephFS, Lustre, sshfs and the others that it knows, except on
// NetBSD and OpenBSD. It accepts overlayfs and unknown types, and cannot see what is behind a
// folder that a virtual machine shares with its host.
//
// Copying the file does not copy its fence, and restoring a backup restores an old fence,
// which admits older holders again unless Verify refuses them.
//
// Without Verify, an invented huge token is accepted, and locks out every later holder.
// To repair that, stop all processes that use the file and remove the side file; the next
// operation creates a new one.
//
// The package works on Linux, macOS and the BSDs. It compiles on other systems, but [New]
// returns errors.ErrUnsupported there: Windows cannot rename a file over one that is
// open.
package filefence
