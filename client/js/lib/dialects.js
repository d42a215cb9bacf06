// The calls of docs/sql.md, and how each database tells whether a transaction is open.
//
// Arguments are written into the statement, because drivers and ORMs agree on no placeholder. A
// name goes as hex digits and a token has only digits, so neither needs escaping.

import { FenceError } from "./errors.js"

const hex = (name) => Buffer.from(name).toString("hex")

// The cast is for ORMs that cannot read a column of the type void.
const select = (name) => (guard) =>
  `SELECT ${name}(convert_from(decode('${hex(guard.name)}', 'hex'), 'UTF8'), ${guard.token})::text`
const call = (name) => (guard) => `CALL ${name}(_utf8mb4 x'${hex(guard.name)}', ${guard.token})`
const insert = (name) => (guard) =>
  `INSERT INTO ${name} VALUES (CAST(x'${hex(guard.name)}' AS TEXT), ${guard.token})`

const dialects = {
  postgresql: {
    begin: "BEGIN",
    advance: select("fencelock_advance"),
    enter: select("fencelock_advance"),
    leave: select("fencelock_check"),
    async inTransaction(query) {
      // A local setting outlives its statement only in a transaction.
      await query("SELECT set_config('fencelock.probe', 'on', true)")
      const result = await query("SELECT 1 WHERE current_setting('fencelock.probe', true) = 'on'")
      return (result.rows ?? result).length > 0
    },
  },
  mysql: {
    // If the server ends the transaction, as after a deadlock, later statements must not commit.
    prepare: "SET @fencelock_autocommit = @@autocommit, autocommit = 0",
    restore: "SET autocommit = @fencelock_autocommit",
    begin: "START TRANSACTION",
    advance: call("fencelock_advance"),
    enter: call("fencelock_enter"),
    leave: call("fencelock_leave"),
    inTransaction: (query) => failsInTransaction(query, "SET TRANSACTION READ WRITE"),
  },
  sqlite: {
    begin: "BEGIN IMMEDIATE",
    advance: insert("fencelock_advance"),
    enter: insert("fencelock_enter"),
    leave: insert("fencelock_leave"),
    inTransaction: (query) => failsInTransaction(query, "BEGIN"),
  },
}

async function failsInTransaction(query, statement) {
  try {
    await query(statement)
  } catch (error) {
    if (error.errno === 1568 || /within a transaction/.test(error.message)) return true
    throw error
  }
  await query("ROLLBACK")
  return false
}

export function dialectOf(name) {
  if (!Object.hasOwn(dialects, name)) {
    throw new FenceError('the first argument must be "postgresql", "mysql" or "sqlite"')
  }
  return dialects[name]
}

/** Returns the fence's own code in an error, such as FL001. ORMs keep only the message. */
export function fenceCode(error) {
  return /fencelock (FL\d{3}):/.exec(error?.message)?.[1]
}

/** Reports whether the transaction was rolled back, and may succeed if it is run again. */
export function isConflict(error) {
  return ["40001", "40P01"].includes(error?.code) || error?.errno === 1213
}

/** Reports whether an error from COMMIT is the database's word that nothing was committed. */
export function refusesCommit(error) {
  return isConflict(error) || /^(23...|P0001|SQLITE_(BUSY|CONSTRAINT).*)$/.test(error?.code)
}
