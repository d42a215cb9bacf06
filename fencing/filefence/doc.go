// Package filefence fences a whole file. Only a holder whose token has not been overtaken
// can read, write, append to or delete it.
//
// # Where the fence is stored
//
// Next to the file is a side file, "report.json.fence", with one line:
//
//	fence 1 reports/daily#1234 d28d6d02
//
// It consists of the format's version, the sequencer that raised the fence last, and a
// CRC-32 of the text before it. The lock named there guards the file. It is set by the
// first operation, or by [Config].Guard; from then on, a sequencer of another lock gets
// fencing.ErrWrongGuard. The side file is never removed, not even with the file, because
// without it there is no fence. If it is empty or its checksum is wrong, nobody is
// admitted. That cannot happen in normal operation: a side file has its line before it
// has its name.
//
// # One atomic step
//
// Every operation holds a flock(2) on the side file from the check to the change, so for
// all processes on the machine the two are one step. Everything that takes time happens
// before:
//
//	prepare   if the token is higher, call Verify and write a new side file;
//	          write a new file; fsync both
//	lock      flock the side file, and make sure that it still has its name
//	check     lower: refuse    equal: continue    higher:
//	raise     rename the new side file, which is already locked; fsync the directory
//	change    rename the new file; fsync the directory
//
// The fence is on disk before the data becomes visible. A crash between two steps leaves
// either the old file or the new one, either the old fence or the raised one, and perhaps
// prepared files such as "report.json.fence.ID.data", which the next operation that
// raises the fence removes.
//
// Files are replaced, never changed in place. Mode and owner are kept, and an operation
// that cannot keep the owner fails. ACLs, extended attributes and additional hard links
// are lost. Appending copies the file. Symbolic links are followed, and the fence belongs
// to the file they lead to, whatever name is used.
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
// flock works between the processes of one machine. The package has not been tested on
// NFS, SMB or other network file systems: there, a lock can be lost while its holder is
// alive, and other machines may see changes late. Keep the file on a local disk, or use
// another fence. Copying the file does not copy its fence, and restoring a backup
// restores an old fence.
//
// Without Verify, an invented huge token is accepted, and locks out every later holder.
// To repair that, stop all processes that use the file and remove the side file; the next
// operation creates a new one.
//
// The package works on Linux, macOS and the BSDs. It compiles on other systems, but [New]
// returns errors.ErrUnsupported there: Windows cannot rename a file over one that is
// open.
package filefence
