// Package supervisor runs a command under a lock. The command never outlives the lock,
// even if the lock is lost or the supervisor is killed.
//
// # Processes
//
//	fencelock ────────── checks the lock, and sends the signals
//	  └── reaper ─────── reports what happens to the command; kills it if fencelock dies
//	        ├── COMMAND ─ leader of its own process group; starts as the launcher
//	        │     └── … ─ its descendants, in any group or session
//	        └── … ─────── descendants that have lost their parent
//
// On Linux, the reaper is a subreaper: it adopts orphans in place of init. So whatever the
// command starts stays below the reaper, and nothing else is there. fencelock cannot play
// that role itself: it may have inherited children from a shell, and its orphans would
// scatter when it is killed. The processes are created in this order:
//
//  1. fencelock starts the reaper in a group of its own, with the command's standard files
//     and environment. They are connected by a socket pair, and no other process has
//     fencelock's end. However fencelock ends, the kernel closes that end, and the reaper
//     reads EOF. The reaper then kills everything below itself.
//  2. The reaper starts the launcher: this program again, as the leader of a new group. The
//     launcher waits on another socket pair. If fencelock dies now, the launcher reads EOF
//     and exits without having started the command.
//  3. The reaper reports the group's ID. If the reaper dies before that, fencelock runs
//     nothing. If it dies later, fencelock kills the group and its descendants.
//  4. The group gets the terminal, and fencelock tells the launcher to proceed. The
//     launcher becomes the command by exec, which also closes its socket.
//
// So there is no moment at which a kill -9 of fencelock leaves a command behind.
//
// # Signals
//
// fencelock forwards SIGINT, SIGQUIT and SIGTERM to the command's group. SIGHUP, SIGUSR1 and
// SIGUSR2 go to the command alone: they often mean "reload", and would kill its children.
//
// bash ends a script only if it has received SIGINT itself and its child has died of it; exit
// code 130 is not enough. So if the command dies of SIGINT, fencelock releases the lock and
// then does the same, in [Interrupt.Raise]. If the command had the terminal, the script has
// missed the Ctrl-C, and fencelock sends the signal to its own group, as the terminal would
// have done, unless fencelock caused the death itself by forwarding a signal. SIGQUIT, from
// Ctrl-\, is sent to the group in the same way, but fencelock then exits with 131.
// fencelock also dies of a SIGINT that it has forwarded, unless the command goes on to succeed.
//
// Whoever stops a whole service signals its processes one by one, so the command may trap the
// signal and exit with 0 before fencelock gets its own. A caller that must not take this for a
// success sets [Config.AwaitLateSignal]. The wait comes after the reaper has ended, because only
// then is the exit code known. So a signal during the wait does not end the command's daemons.
//
// SIGHUP and SIGINT stay ignored if they were ignored on entry. The other forwarded signals do
// not, because Go installs its handlers for them before the program can check.
//
// # What ends with the command
//
// What has to end before the lock is released depends on why the command ends:
//
//   - If the command exits on its own, only the rest of its group must end. A daemon that has left the
//     group lives on, and passes to init when the reaper ends.
//   - If it dies of a signal, or fencelock stops it or has forwarded SIGTERM, SIGINT or
//     SIGQUIT, all its descendants must end. On macOS, only those in the group can be found.
//
// SIGTERM is sent once, followed by SIGCONT, so it spares the processes that a trap starts
// in order to clean up. Outside the group, it goes only to the group's children and to
// orphans, which may pass it on. SIGKILL goes to all, and is repeated until nothing runs,
// because a process may fork in the meantime. After three seconds, fencelock gives up and
// names the survivors.
//
// # Reuse of process IDs
//
// The ID of a process group is the process ID of its leader. When the leader has been
// reaped and the group is empty, the kernel may reuse the ID, and a late kill would hit
// other processes. Therefore the reaper reaps only orphans while the command runs, and
// nothing once it has ended. fencelock ends everything in this order:
//
//	the leader has ended ▷ the rest has ended or was killed ▷
//	the reaper reaps the leader ▷ the reaper is reaped ▷ the lock is released
//
// Other descendants are found in /proc, and identified again by their start time just before
// a signal is sent to them, through a pidfd, or to their group. The IDs in another PID
// namespace's /proc would name the wrong processes, so [Supported] refuses one.
//
// One gap remains: nothing reserves the ID of those groups, nor that of the command's
// group if the reaper is killed. Other processes would be hit only if, between the check
// and the signal, the whole group ended by itself and the process IDs wrapped around.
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
// its lease was revoked, it may already have a new holder: the command gets SIGKILL
// at once.
//
// A command that has reached a limit gets SIGTERM, and SIGKILL after the grace period. The lock is
// held, renewed and checked in the meantime, so its loss cuts the grace period short.
//
// The loop must never block, because then it could not kill the command. So messages are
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
// that signal, so [Result.Stopped] does not report it, and the calling script learns of it
// only if the command dies of it.
//
// # Output as progress
//
// With [Config.Progress], fencelock has to notice output without changing how the command
// behaves. So the command keeps its own files wherever a write leaves a trace.
//
// A regular file is only observed: a pipe in its place would give SIGPIPE to a daemon that
// keeps the log open, and could tear the lines of a shared log. Any change of the file's size
// or modification time counts, and so does one of the offset, which fencelock shares with the
// command. The offset alone would not do, because on Linux a write to /dev/stderr opens the
// file anew. Nor would the size, which stays the same if ">/dev/stderr" replaces a line with
// one of equal length. Such writes look like those of any other process, so jobs that share a
// log can hide each other's hangs. That does less harm than stopping a job that works.
//
// A terminal is only observed, too, so buffering, input, modes, sizes and job control are
// not affected. The price is that whatever appears on that terminal counts, whoever has
// written it. A pseudo-terminal in between could tell them apart, but would have to relay
// all of the above.
//
// Pipes, sockets and devices such as /dev/null show no trace of a write. They are replaced
// by a pipe, which fencelock copies. If standard output and error are the same file, they
// share a pipe, which keeps their order. The command cannot learn that its last writes have
// failed, so [Result.Flush] reports that, and the run must not count as a success. The pipe
// ends with fencelock, which says so if a daemon still has it open.
//
// Output counts when it has been passed on. A command that is blocked on a pipe that nobody
// reads, or on a stopped terminal, hangs like any other.
//
// # Guarantees and limits
//
//   - While fencelock runs, the command is dead before the lease can end.
//   - If both fencelock and the command were paused, the command is killed within 100 ms
//     after fencelock continues. What it does in the meantime, or while only fencelock is
//     paused, can only be refused by a fence, with the command's sequencer.
//   - If fencelock or the reaper is killed, so is the command. If both are, it continues.
//   - Processes that fencelock may not signal (sudo) are reported, but not reached. Those that
//     a service starts for the command (Docker, systemd, sshd) are not its descendants.
package supervisor
