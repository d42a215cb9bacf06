// Transactions on the pools of pg and mysql2, which have no call of their own for that, and on a
// query runner of TypeORM.
//
// A connection goes back to its pool only if its transaction is known to have ended. Otherwise it
// is closed, or its next user would commit what is left. The signal ends the wait for the rollback.

"use strict"

const { AsyncLocalStorage } = require("#node").async_hooks
const { untilAborted } = require("./time.js")

const SERVER_STATUS_IN_TRANS = 1 // a flag of MySQL's protocol

const ending = new AsyncLocalStorage() // the runner of TypeORM that commits or rolls back

// An eviction makes the connection emit an error, which ends the process if nobody listens. The
// next statement reports it as well.
function ignore() {}

async function pgTransaction(pool, isolationLevel, body, signal) {
  const connection = await pool.connect()
  let reusable = false
  connection.on("error", ignore)

  try {
    await connection.query(isolationLevel ? `BEGIN ISOLATION LEVEL ${isolationLevel}` : "BEGIN")
    await untilAborted(signal, body(connection))
    signal.throwIfAborted()
    await connection.query("COMMIT")
    reusable = true
  } catch (error) {
    reusable = await succeeds(signal, connection.query("ROLLBACK"))
    throw error
  } finally {
    connection.release(!reusable)
    connection.off("error", ignore)
  }
}

async function mysqlTransaction(pool, isolationLevel, body, signal) {
  const connection = await pool.getConnection()
  let reusable = false

  try {
    // If the server ends the transaction, as after a deadlock, later statements must not commit.
    const [status] = await connection.query(
      "SET @fencelock_autocommit = @@autocommit, autocommit = 0",
    )
    if (isolationLevel) await connection.query(`SET TRANSACTION ISOLATION LEVEL ${isolationLevel}`)
    // The next statement begins a transaction, unless the connection's last user has left one open.
    if (status.serverStatus & SERVER_STATUS_IN_TRANS) await connection.query("BEGIN")

    await untilAborted(signal, body(connection))
    signal.throwIfAborted()
    await connection.query("COMMIT")
    reusable = true
  } catch (error) {
    reusable = await succeeds(signal, connection.query("ROLLBACK"))
    throw error
  } finally {
    reusable &&= await succeeds(signal, connection.query("SET autocommit = @fencelock_autocommit"))
    if (reusable) connection.release()
    else connection.destroy()
  }
}

// TypeORM's own call ends only the innermost transaction. If that is a nested one, as after a
// failed rollback to its savepoint, the connection would go back to the pool with ours still open.
async function typeormTransaction(runner, isolationLevel, body) {
  try {
    await runner.startTransaction(isolationLevel)
    await body(runner.manager)
    await ending.run(runner, () => commitTypeORM(runner))
    if (runner.isTransactionActive) throw new Error("a nested transaction was left open")
  } catch (error) {
    try {
      const rollBack = () => runner.rollbackTransaction()
      while (runner.isTransactionActive) await ending.run(runner, rollBack)
    } catch {
      await runner.query("ROLLBACK").catch(ignore)
    }
    throw error
  } finally {
    await runner.release()
  }
}

// Subscribers run after the check of the fence. If one has caught the error of a statement,
// PostgreSQL would answer COMMIT with a silent rollback. So another statement goes first, and fails.
function commitTypeORM(runner) {
  const { subscribers } = runner.dataSource ?? runner.connection
  if (!subscribers.some((each) => each.beforeTransactionCommit)) return runner.commitTransaction()

  const query = (...args) => runner.query("SELECT 1").then(() => runner.query(...args))
  const get = (_, name) => (name === "query" ? query : runner[name])
  return new Proxy(runner, { get }).commitTransaction()
}

/** Reports whether the caller is a subscriber of a runner's final commit or rollback. */
function isInSubscriber(runner) {
  return ending.getStore() === runner
}

function succeeds(signal, promise) {
  const outcome = promise.then(
    () => true,
    () => false,
  )
  return untilAborted(signal, outcome)
}

module.exports = { isInSubscriber, mysqlTransaction, pgTransaction, typeormTransaction }
