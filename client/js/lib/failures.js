// What the errors of databases mean. Each library wraps them in its own way.

"use strict"

const { UncertainError } = require("./errors.js")

const MAX_CAUSES = 10 // a chain of causes may be a cycle

// Returns an error and its causes, which Sequelize and TypeORM keep in properties of their own.
function chainOf(error) {
  const chain = []
  while (error && chain.length < MAX_CAUSES) {
    chain.push(error)
    error = error.original ?? error.driverError ?? error.cause
  }
  return chain
}

// Returns the SQLSTATE. Prisma's raw queries, its adapters and mysql2 each report it differently.
function stateOf(error) {
  if (error.code === "P2010") return /Code: `(\w+)`/.exec(error.message)?.[1]
  return error.originalCode ?? error.sqlState ?? error.code
}

function hasState(error, pattern) {
  return chainOf(error).some((each) => pattern.test(stateOf(each)))
}

/** Returns the innermost message that matches, which is the one with the least SQL around it. */
function findMessage(error, pattern) {
  return chainOf(error).findLast((each) => pattern.test(each.message))?.message
}

/** Returns the fence's own code in an error, such as FL001. */
function fenceCode(error) {
  const pattern = /fencelock (FL\d{3}):/
  return pattern.exec(findMessage(error, pattern))?.[1]
}

/** Reports a serialization failure or a deadlock, after which the transaction is rolled back. */
function isConflict(error) {
  return hasState(error, /^(40001|40P01|P2034)$/) // the last one is Prisma's for both
}

/** Reports a wait at the fence that was cut short: by a conflict, a timeout, or an eviction. */
function mayRetry(error) {
  return isConflict(error) || hasState(error, /^(55P03|57P01)$/)
}

/** Reports that PostgreSQL takes no statements, because an earlier one has failed. */
function isAborted(error) {
  return hasState(error, /^25P02$/)
}

/** Reports that pg's query_timeout has expired. If the statement was still queued, pg drops it. */
function isClientTimeout(error) {
  return Boolean(findMessage(error, /Query read timeout/))
}

/** Reports that the transaction that has passed the fence is no longer open. */
function hasEnded(error) {
  const lostSavepoint = findMessage(error, /SAVEPOINT fencelock does not exist/)
  const committedInSequelize = findMessage(error, /^commit has been called on this transaction/)
  return fenceCode(error) === "FL003" || Boolean(lostSavepoint || committedInSequelize)
}

/** Returns the error for a function that has ended its transaction. */
function endedEarly(cause) {
  return new UncertainError(
    "the transaction has ended before its function did, so some statements may have been " +
      "committed: read before you run it again. The function must not commit, roll back, " +
      "ignore a deadlock, or run DDL in MySQL",
    { cause },
  )
}

/** Reports whether the error of a commit proves that nothing was committed. */
function refusesCommit(error) {
  return isConflict(error) || hasState(error, /^(40002|23...|25P02|P0...|TRANSACTION_ROLLED_BACK)$/)
}

module.exports = {
  endedEarly,
  fenceCode,
  findMessage,
  hasEnded,
  isAborted,
  isClientTimeout,
  isConflict,
  mayRetry,
  refusesCommit,
}
