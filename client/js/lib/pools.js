// Transactions on the pools of pg and mysql2, which have no call of their own for that.
//
// A connection goes back to its pool only if its transaction is known to have ended. Otherwise it
// is closed, or its next user would commit what is left. The signal ends the wait for the rollback.

"use strict"

const { untilAborted } = require("./time.js")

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
    await connection.query("SET @fencelock_autocommit = @@autocommit, autocommit = 0")
    if (isolationLevel) await connection.query(`SET TRANSACTION ISOLATION LEVEL ${isolationLevel}`)
    await connection.query("BEGIN")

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

function succeeds(signal, promise) {
  const outcome = promise.then(
    () => true,
    () => false,
  )
  return untilAborted(signal, outcome)
}

module.exports = { mysqlTransaction, pgTransaction }
