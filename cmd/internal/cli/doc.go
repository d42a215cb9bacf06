// Package cli implements the command line of fencelock. It is the only package that
// imports cobra, and the only one that decides on exit codes.
//
// # Where to look
//
//	root.go, command.go, app.go   the tree of commands, and what they share
//	output.go, exit.go            tables, JSON and YAML; exit codes
//	lock*.go                      lock: its flags, the wait, the command under the lock
//	acquire.go                    locks that outlive the command
//	locks.go, inspect.go, …       who holds what, and why
//	kv.go                         the store behind a lock's fence
//	server.go, gateway.go         processes that serve
//	status.go, member*.go         the members of a cluster
//	snapshot.go, maintenance.go   backups, defragmentation, a full store
//	store.go                      what fills the store, and purging it
//	auth*.go, cert.go             users, roles, certificates
//	probe.go                      why no endpoint answers
//	completion.go                 completion in shells
//
// # Commands
//
// Each command has a constructor
//
//	func newXxxCommand(a *app) *cobra.Command
//
// which is called in root.go. The constructor declares flags and arguments, and binds
// them to an options struct; the struct's method run does the work. Commands get
// everything else from app: input and output, the environment, the configuration, and a
// client. So tests can call [Main] in their own process.
//
// Flags that are settings, which can also be set in the environment or a file, are
// declared by package config; see [config.AddFlags].
//
// # Errors and exit codes
//
// Commands return errors. [Main] prints them to standard error, each line after
// "fencelock: ", and derives the exit code, see exit.go. Commands with exit codes of
// their own return an exitError.
//
// # Signals
//
// SIGINT and SIGTERM cancel the context of commands that are wrapped in interruptible.
// All others handle signals themselves.
package cli
