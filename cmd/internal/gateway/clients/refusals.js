// Checks which connections transaction refuses. The arguments are a dialect and its database's address.

import { fail, rejects } from "node:assert"
import { createRequire } from "node:module"
import { transaction } from "../../../../client/js/fencelock.js"

const require = createRequire(import.meta.url) // unlike import, it reads NODE_PATH
const [dialect, address] = process.argv.slice(2)

const fenced = (connection, work) => transaction(dialect, connection, "accounts/42", "accounts/42#1", work)
const refused = (connection, message) => rejects(fenced(connection, () => fail("the function ran")), { name: "FencelockError", message })

if (dialect === "postgresql") {
  const pool = new (require("pg").Pool)({ connectionString: address })
  await refused(pool, /take one connection/)
  await refused({ query: (sql) => pool.query(sql) }, /take one connection/) // as libraries wrap it
  const connection = await pool.connect()
  await connection.query("BEGIN")
  await refused(connection, /commit or roll back/)
  await connection.query("COMMIT")
  await fenced(connection, () => {})
  await fenced(connection, () => {}) // a fenced transaction leaves none open
} else {
  const mysql = require("mysql")
  const [host, port, database] = address.split(",")
  const options = { host, port, database, user: "root" }
  await refused(mysql.createPool(options), /take one connection/)
  await refused(mysql.createPoolCluster(), /take one connection/)
  await refused(mysql.createConnection(options), /promise API/)
}
process.exit(0) // the connections are still open
