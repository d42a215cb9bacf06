// Real databases, each with the fence and one account of 100.

import { join } from "node:path"
import { promisify } from "node:util"
import { cli, control, defer, modules, temporaryDirectory } from "./support.js"

const require = modules()
const pg = require("pg")
const mysql = require("mysql")
const sqlite3 = require("sqlite3")

const create = (kind) => control("POST", `${process.env.TEST_RIG}/databases/${kind}`)

// Each kind returns open(), for a connection and its query function, and perhaps pool().
async function postgresql(t, { bouncer, settings = [] }) {
  const created = await create("postgresql")
  const url = bouncer ? created.pgbouncer : created.url
  const open = async (connectionString = url) => {
    const connection = new pg.Client({ connectionString }).on("error", () => {})
    await connection.connect()
    defer(t, () => void connection.end())
    const query = connection.query.bind(connection)
    return { connection, query: async (sql) => (await query(sql)).rows }
  }
  const { query } = await open(created.url)
  for (const setting of settings) {
    await query(`ALTER DATABASE "${new URL(created.url).pathname.slice(1)}" SET ${setting}`)
  }
  const pool = (max) => {
    const started = new pg.Pool({ connectionString: url, max })
    defer(t, () => started.end())
    return started
  }
  return { url, open, pool }
}

async function mariadb(t) {
  const { url } = await create("mysql")
  const open = async () => {
    const connection = mysql.createConnection(url).on("error", () => {})
    defer(t, () => connection.destroy())
    return { connection, query: promisify(connection.query).bind(connection) }
  }
  const pool = (max) => {
    const started = mysql.createPool(`${url}?connectionLimit=${max ?? 10}`)
    defer(t, promisify(started.end).bind(started))
    return started
  }
  return { url, open, pool }
}

async function sqlite(t) {
  const path = join(temporaryDirectory(t), "db")
  const open = async () => {
    const connection = new sqlite3.Database(path)
    const query = promisify(connection.all).bind(connection)
    await query("PRAGMA busy_timeout = 60000")
    await query("PRAGMA recursive_triggers = 1")
    defer(t, promisify(connection.close).bind(connection))
    return { connection, query }
  }
  return { path, open }
}

export async function database(t, { dialect, flags = [], ...options }) {
  const db = await { postgresql, mysql: mariadb, sqlite }[dialect](t, options)
  const schema = await cli("sql", dialect, "--output", "json", ...flags)
  const { query } = await db.open()
  for (const statement of JSON.parse(schema).statements) await query(statement)
  await query("CREATE TABLE accounts (id INT PRIMARY KEY, balance INT)")
  await query("INSERT INTO accounts VALUES (42, 100)")
  const balance = async () => (await query("SELECT balance FROM accounts"))[0].balance
  return { ...db, query, balance }
}
