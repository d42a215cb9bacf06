// A connection has one transaction at a time, and whatever else is sent on it becomes part of that.
// So those who share a connection with a call of transaction take turns, in the order of arrival.

import { ConflictError } from "./errors.js"
import { atMost, keepAlive, untilAborted } from "./time.js"

const TURN_WAIT = 60_000 // ends the deadlock of a transaction that awaits somebody in the queue

const queues = new WeakMap() // for each connection, the functions that start its users

/** Reports whether somebody is having a turn on a connection. */
export const isTaken = (connection) => queues.get(connection)?.length > 0

/** Calls work when all earlier calls for this connection have ended. The signal ends the wait. */
export async function inTurn(connection, work, signal) {
  if (!queues.has(connection)) queues.set(connection, [])
  const queue = queues.get(connection)
  let start
  const turn = new Promise((resolve) => (start = () => resolve(true)))
  queue.push(start)
  try {
    if (queue[0] !== start && !(await keepAlive(atMost(TURN_WAIT, untilAborted(signal, turn))))) {
      signal?.throwIfAborted()
      throw new ConflictError(
        "other transactions have kept this connection for a minute, so nothing was sent: " +
          "try again, and do not let a transaction wait for another user of its connection",
      )
    }
    return await work()
  } finally {
    queue.splice(queue.indexOf(start), 1)
    queue[0]?.()
  }
}
