// Package supervisor runs a command under a lock. The command never outlives the lock,
// even if the lock is lost or the supervisor is killed.
//
// # Processes
//
//	fencelock ──────── waits for the command, checks the lock
//	  ├── keeper ───── has its own session; kills the group if fencelock dies
//	  └── COMMAND ──── leader of its own process group; starts as the gate
//	        └── …      its children, in the same group
//
// Signals are always sent to the whole group. It is created in this order:
//
//  1. fencelock starts the keeper. They are connected by a pair of sockets, and
//     only fencelock has its end. However fencelock ends, the kernel closes that
//     end, and the keeper reads the end of the stream.
//  2. fencelock starts the gate: itself again, as the leader of a new group, with
//     the command's standard files and environment, waiting at another pair of
//     sockets. If fencelock dies now, the gate reads the end of its stream and
//     exits without having started the command.
//  3. fencelock sends the group's ID to the keeper, which confirms it. If
//     fencelock dies from now on, the keeper kills the group.
//  4. The group gets the terminal, and fencelock tells the gate to continue. The
//     gate becomes the command by exec, which also closes its socket.
//
// So there is no moment at which a kill -9 of fencelock leaves a command behind.
//
// # Reuse of process IDs
//
// The ID of a process group is the process ID of its leader. When the leader has been
// reaped and the group is empty, the kernel may reuse the ID, and a late kill would hit
// other processes. Therefore fencelock waits for the leader without reaping it, and ends
// everything in this order:
//
//	the leader has ended ▷ the rest of the group has ended or was killed ▷
//	the keeper is killed and reaped ▷ the leader is reaped ▷ the lock is released
//
// One gap remains: if fencelock is killed, init may reap the leader just before the
// keeper kills the group. Other processes would be hit only if, within that moment, the
// whole group ended by itself and all process IDs were used up once.
//
// # Time
//
// fencelock checks the lock 10 times a second, and after each wake-up before it does
// anything else: timers stop while a machine is suspended, but the lock's own clock does
// not. The result of the check depends on the time:
//
//	         deadline − grace      deadline       end of the lease
//	── hold ───────┼── SIGTERM ───────┼── SIGKILL ──────┼──▶ others may hold
//
// Each renewal moves the deadline. Once SIGTERM was sent, renewals no longer matter, and
// the lock counts as lost. If a lock ends before its deadline, because it was broken or
// its lease was revoked, it may already have a new holder: the group gets SIGKILL at
// once.
//
// The loop must never block, because then it could not kill the group. So messages are
// printed only after the command has ended.
//
// # The terminal
//
// A command that reads from the terminal gets it, like the foreground job of a shell. The
// exception is a command whose output goes to a pipe, because the program there may be a
// pager. Such a command gets the terminal when the kernel stops it for trying to use it.
// When the command is stopped by Ctrl-Z, fencelock takes the terminal back and stops,
// too, so that the shell sees a stopped job. The lock is not renewed in the meantime.
//
// While the command has the terminal, Ctrl-C goes to its group alone. fencelock cannot see
// that signal, so [Result.Stopped] does not report it.
//
// # Output as progress
//
// With [Config.Progress], fencelock has to notice output without changing how the command
// behaves. Programs choose their buffering by whether they write to a terminal, so there
// are two cases.
//
// A terminal is only observed. The command keeps the real one, so input, modes, sizes and
// job control are not affected. The price is that whatever appears on that terminal counts,
// whoever has written it. A pseudo-terminal in between could tell them apart, but would
// have to relay all of the above, too.
//
// Anything else is replaced by a pipe, which fencelock copies. Observing would not do here:
// many jobs append to one log file, and /dev/null shows no trace of a write. If standard
// output and error are the same file, they share a pipe, which keeps their order. The rest
// of the output is copied before the lock is released, unless that takes more than a second.
//
// Output counts when it has been passed on. A command that is blocked on a pipe that nobody
// reads, or on a stopped terminal, hangs like any other.
//
// # Guarantees and limits
//
//   - While fencelock runs, the group is dead before the lease can end.
//   - If both fencelock and the command were paused, the group is killed within 100 ms
//     after fencelock continues. What the command does in the meantime can only be
//     refused by a fence, with the command's sequencer.
//   - If fencelock is killed, so is the group.
//   - Processes that have left the group (by setsid, or as jobs of an interactive shell)
//     and those that fencelock may not signal (sudo) are not reached.
//   - If fencelock and the keeper are both killed, the command continues.
package supervisor
