// The calls of fencing/sqlfence/schema/README.md, and how each database tells whether a
// transaction is open.
//
// Arguments are written into the statement, because drivers and ORMs agree on no placeholder. A
// name goes as hex digits and a token has only digits, so neither needs escaping.

import { textOf } from "./drivers.js"
import { UncertainError } from "./errors.js"

const OWN_SCHEMA = "fencelock"
const DOOMED = "fencelock: this transaction must not commit"
const BROKEN = /connection (error|lost)|terminat|killed|after fatal error|ECONNRESET|EPIPE/i

const hex = (name) => Buffer.from(name).toString("hex")
const postgresqlName = ({ name }) => `convert_from(decode('${hex(name)}', 'hex'), 'UTF8')`
const mysqlName = ({ name }) => `_utf8mb4 x'${hex(name)}'`
const sqliteName = ({ name }) => `CAST(x'${hex(name)}' AS TEXT)`

let savepoints = 0

/** Returns a name that no other savepoint has. */
export const newSavepoint = () => `fencelock_${++savepoints}`

export const isMissingSavepoint = (error) =>
  /SAVEPOINT \w+ does not exist|no such savepoint/.test(error?.message)

// Besides the calls of the contract, each dialect has:
//
//   mark(query, guard)  notes which transaction has just passed, and returns a function doom. That
//                       undoes the transaction if it is still open, and says whether it was. It
//                       leaves one for the caller to roll back, and has no effect on any other.
//   halt                statements that make whatever is open fail, without waiting for answers
//   session             an expression that differs from one connection to the next
const postgresql = (prefix) => ({
  name: "postgresql",
  session: "pg_backend_pid()",
  begin: (level) => [level ? `BEGIN ISOLATION LEVEL ${level}` : "BEGIN"],
  pass: (guard, receipts) => [
    `SELECT ${prefix}advance(${postgresqlName(guard)}, ${guard.token}, '${receipts}') AS receipt`,
  ],
  // The cast is for ORMs that cannot read a column of the type void.
  leave: (guard) => `SELECT ${prefix}check(${postgresqlName(guard)}, ${guard.token})::text`,
  halt: [`DO 'BEGIN RAISE ''${DOOMED}''; END'`],
  mark: (query, guard) => () => {
    const passed = `${prefix}passed(${postgresqlName(guard)}) = ${guard.token}`
    // Only the database spells it in capitals. An ORM may quote the statement in any error.
    const block = `BEGIN IF ${passed} THEN RAISE '%', upper('${DOOMED}'); END IF; END`
    return query(`DO '${block.replaceAll("'", "''")}'`).then(
      () => false,
      (error) => /MUST NOT COMMIT|transaction is aborted/.test(textOf(error)) || closed(error),
    )
  },
  async inTransaction(query) {
    // A local setting outlives its statement only in a transaction.
    await query("SELECT set_config('fencelock.probe', 'fencelock open', true)")
    const result = await query("SELECT upper(current_setting('fencelock.probe', true)) AS probe")
    return textOf(result).includes("FENCELOCK OPEN")
  },
})

const dialects = {
  mysql: {
    name: "mysql",
    session: "CONNECTION_ID()",
    // If the server ends the transaction, as after a deadlock, later statements must not commit.
    prepare: "SET @fencelock_autocommit = @@autocommit, autocommit = 0",
    restore: "SET autocommit = @fencelock_autocommit",
    begin: (level) => (level ? [`SET TRANSACTION ISOLATION LEVEL ${level}`, "BEGIN"] : ["BEGIN"]),
    enterOutlastsCommit: true,
    pass: (guard, receipts, entering) => [
      `CALL fencelock_pass(${mysqlName(guard)}, ${guard.token}, '${receipts}', ${entering})`,
    ],
    leave: (guard) => `CALL fencelock_leave(${mysqlName(guard)}, ${guard.token})`,
    halt: ["ROLLBACK", "START TRANSACTION READ ONLY"],
    mark: (query) => markWithSavepoint(query, "START TRANSACTION READ ONLY"),
    inTransaction: (query) => failsInTransaction(query, "SET TRANSACTION READ WRITE"),
  },
  sqlite: {
    name: "sqlite",
    begin: () => ["BEGIN IMMEDIATE"], // always serializable
    enterOutlastsCommit: true,
    pass: (guard, receipts, entering) => [
      "INSERT INTO fencelock_pass " +
        `VALUES (${sqliteName(guard)}, ${guard.token}, '${receipts}', ${entering})`,
      "SELECT stem || passes AS receipt FROM main.fencelock_fence " +
        `WHERE guard = ${sqliteName(guard)}`,
    ],
    leave: (guard) => `INSERT INTO fencelock_leave VALUES (${sqliteName(guard)}, ${guard.token})`,
    halt: ["PRAGMA query_only = 1", "ROLLBACK"],
    resume: "PRAGMA query_only = 0",
    mark: (query) => markWithSavepoint(query, "BEGIN"),
    inTransaction: (query) => failsInTransaction(query, "BEGIN"),
    // The number that other databases put into a refusal.
    describeFence: (guard) =>
      "SELECT 'the fence is at ' || coalesce(max(token), (SELECT max(token) FROM fencelock_floor " +
      `WHERE substr(${sqliteName(guard)}, 1, length(prefix)) = prefix)) ` +
      `AS fence FROM fencelock_fence WHERE guard = ${sqliteName(guard)}`,
  },
}

async function markWithSavepoint(query, begin) {
  const savepoint = newSavepoint()
  await query(`SAVEPOINT ${savepoint}`)
  return async () => {
    try {
      await query(`ROLLBACK TO SAVEPOINT ${savepoint}`)
    } catch (error) {
      return closed(error)
    }
    // The work is undone by now, so a failure of the rest does no harm.
    await query("ROLLBACK")
      .then(() => query(begin))
      .catch(() => {})
    return true
  }
}

// Interprets the failure of doom. An ORM refuses it once its transaction is over, in its own words.
function closed(cause) {
  if (!BROKEN.test(cause?.message)) return false
  throw new UncertainError(
    "the connection has broken, and the fenced transaction was not seen to commit: " +
      `read before you run it again (${cause.message})`,
    { cause },
  )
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

/** Returns a dialect. schema is where the fence is in PostgreSQL. */
export function dialectOf(name, schema) {
  if (name === "postgresql") {
    schema ??= process.env.FENCELOCK_SQL_SCHEMA || OWN_SCHEMA
    if (typeof schema !== "string" || !/^[^"`'\\$?\p{Cc}]+$/u.test(schema)) {
      throw new TypeError("schema must be a name without quotes, backslashes, $ or ?")
    }
    return postgresql(schema === OWN_SCHEMA ? "fencelock." : `"${schema}".fencelock_`)
  }
  if (schema !== undefined) throw new TypeError("only PostgreSQL takes the option schema")
  if (!Object.hasOwn(dialects, name)) {
    throw new TypeError('the first argument must be "postgresql", "mysql" or "sqlite"')
  }
  return dialects[name]
}

/** Returns the fence's own code in an error, such as FL001. ORMs keep only the message. */
export function fenceCode(error) {
  return /fencelock (FL\d{3}):/.exec(error?.message)?.[1]
}

/** Reports whether the transaction was rolled back, and may succeed if it is run again. */
export function isConflict(error) {
  if (["40001", "40P01"].includes(error?.code) || isDeadlock(error)) return true
  return /fencelock 40001:/.test(error?.message)
}

/** Reports whether MySQL has ended the transaction. It commits each later statement on its own. */
export const isDeadlock = (error) => error?.errno === 1213

/** Reports whether an error from COMMIT guarantees that nothing was committed. */
export function refusesCommit(error) {
  return isConflict(error) || /^(23...|P0001|SQLITE_(BUSY|CONSTRAINT).*)$/.test(error?.code)
}
