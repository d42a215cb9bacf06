// Distributed locks with fencing tokens. fencelock.d.ts documents what is exported.
//
// Protocol. A client takes its locks in sessions of the HTTP API (docs/reference/openapi.yaml).
// Each acquisition and each commit of an update has a number in its session, and each other write
// names the revision that it follows. So every request may arrive twice, and the transport is free
// to hedge and retry all of them. The release of a claim is retried until a member confirms it, or
// the session ends.
//
// Time. A session is trusted for its TTL, less a margin, from the moment its last successful
// renewal was sent. Whether a lock is held is read from that deadline, never from a flag that a
// timer sets: timers are late after a pause. The duplicates of a renewal wait longer when the
// members are slow. Options name their unit, as in "30s"; inside the package, all durations are in
// milliseconds.
//
// Threads. One worker thread renews all sessions of the process, on its own sockets, and writes
// their deadlines to shared memory. It also gives up locks whose work is overdue, and ends the
// sessions when the process exits. Everything else happens in the caller's thread. No socket or
// timer keeps the process alive, except through keepAlive, while the caller awaits something.
//
// Modules. The package is CommonJS, which require, import and Jest can all load, so a program has
// one copy of its state. Jest runs it in a context with its own Date, Promise and other classes, so
// values from elsewhere are recognized with util.types, and not with instanceof.
//
//   lib/client.js       the calls of a client
//   lib/options.js      checks their arguments, and a client's settings
//   lib/context.js      notices code that waits for its own lock or transaction
//   lib/acquire.js      waits in a lock's queue
//   lib/lock.js         a lock that is held
//   lib/limits.js       its limits on silence and duration
//   lib/records.js      the records behind it; changes.js checks what is to be written
//   lib/update.js       updates, which take their locks only after a conflict
//   lib/tx.js           one run of an update's function
//   lib/commits.js      sends its commit, and decides one whose caller has left
//   lib/peek.js         reads without a lock
//   lib/runs.js         jobs that run once per tick
//   lib/transaction.js  a transaction behind the fence in a database
//   lib/libraries.js    how each driver and ORM runs one, with pools.js and handles.js
//   lib/dialects.js     the fence's statements; failures.js and guards.js explain their errors
//   lib/receipts.js     what the fence has answered
//   lib/session.js      sessions, which keep claims alive
//   lib/claim.js        the states of a claim, and its release
//   lib/worker.js       starts the renewal worker, a thread that runs lib/renewals.js
//   lib/transport.js    hedges and retries requests; lib/http.js sends one
//   lib/members.js      the addresses that the endpoints lead to
//   lib/time.js         clocks and timers
//   lib/node.js         the modules of Node.js; bundlers take node.mjs instead

"use strict"

const {
  Client,
  acquire,
  lock,
  lockAll,
  locked,
  once,
  peek,
  peekAll,
  semaphore,
  update,
  updateAll,
  updateOnce,
} = require("./lib/client.js")
const { Sequencer } = require("./lib/sequencer.js")
const { transaction } = require("./lib/transaction.js")

// Node.js finds the names for import by scanning this literal, so keep it to names and spreads.
module.exports = {
  Client,
  Sequencer,
  acquire,
  lock,
  lockAll,
  locked,
  once,
  peek,
  peekAll,
  semaphore,
  transaction,
  update,
  updateAll,
  updateOnce,
  ...require("./lib/errors.js"),
}
