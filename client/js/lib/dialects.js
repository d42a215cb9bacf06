// The calls of fencing/sqlfence/schema/README.md.
//
// Arguments are written into the statement, because drivers and ORMs agree on no placeholder. A
// name is sent in hex and a token has only digits, so neither needs escaping.

"use strict"

const OWN_SCHEMA = "fencelock"
const SCHEMA_NAME = /^[a-z_][a-z0-9_]{0,62}$/ // what "fencelock sql --schema" accepts

const hex = (name) => Buffer.from(name).toString("hex")

// A dialect has:
//
//   pass(guard, receipts)  the statement that passes a fence, and selects the new receipt
//   afterPass              the statements that follow the last pass
//   leave(guards)          the statements that fail unless this transaction has passed the fences
function postgresql() {
  const schema = process.env.FENCELOCK_SQL_SCHEMA || OWN_SCHEMA
  if (!SCHEMA_NAME.test(schema)) {
    const want = "want up to 63 lowercase letters, digits and underscores"
    throw new TypeError(`FENCELOCK_SQL_SCHEMA is ${JSON.stringify(schema)}: ${want}`)
  }

  const prefix = schema === OWN_SCHEMA ? "fencelock." : `"${schema}".fencelock_`
  const holder = ({ name, token }) =>
    `convert_from(decode('${hex(name)}', 'hex'), 'UTF8'), ${token}`

  return {
    pass: (guard, receipts) => `SELECT ${prefix}advance_bounded(${holder(guard)}, '${receipts}')`,
    afterPass: [],
    // The cast is for ORMs that cannot read a column of the type void.
    leave: (guards) => guards.map((guard) => `SELECT ${prefix}check(${holder(guard)})::text`),
  }
}

function mysql() {
  const holder = ({ name, token }) => `_utf8mb4 x'${hex(name)}', ${token}`
  return {
    pass: (guard, receipts) => `CALL fencelock_pass(${holder(guard)}, '${receipts}', TRUE)`,
    // fencelock_leave does not notice every commit, but the loss of a savepoint shows it.
    afterPass: ["SAVEPOINT fencelock"],
    leave: (guards) => [
      "RELEASE SAVEPOINT fencelock",
      ...guards.map((guard) => `CALL fencelock_leave(${holder(guard)})`),
    ],
  }
}

const dialects = new WeakMap() // for each pool or ORM, postgresql or mysql

/** Returns the dialect of a database. It asks the server the first time, which reads no table. */
async function dialectOf(db, query) {
  if (!dialects.has(db)) {
    const version = firstValue(await query("SELECT version()"))
    dialects.set(db, /^PostgreSQL/.test(version) ? postgresql : mysql)
  }
  return dialects.get(db)()
}

/** Returns the first column of the first row, in whatever form a library returns rows. */
function firstValue(result) {
  if (Buffer.isBuffer(result)) return result.toString() // from mysql2 with typeCast: false
  if (typeof result !== "object" || result === null) return result
  return firstValue(result.rows ?? Object.values(result)[0])
}

module.exports = { dialectOf, firstValue }
