// Real databases, each with the fence, protected accounts, and unprotected notes and entries.

import { randomInt } from "node:crypto"
import { once } from "node:events"
import net from "node:net"
import mysql from "mysql2/promise"
import pg from "pg"
import { Sequencer } from "fencelock"
import { cli, control, defer, eventually } from "./support.js"

const PROTECTION = "--protect accounts --guard accounts/ --column id --only balance".split(" ")

// What differs between PostgreSQL and MySQL. Both pools accept several statements in one query.
const dialects = {
  postgresql: {
    pool: (url, max) => new pg.Pool({ connectionString: url, max }).on("error", () => {}),
    rows: (result) => result.rows,
    // A duplicate is refused only at the commit.
    notes: "CREATE TABLE notes (id int UNIQUE DEFERRABLE INITIALLY DEFERRED)",
    waiting: `SELECT 1 FROM pg_stat_activity
      WHERE datname = current_database() AND wait_event_type = 'Lock'`,
    unlessPresent: "ON CONFLICT DO NOTHING",
    fenceTable: "fencelock.fence",
    queueAtFence: () => "LOCK TABLE fencelock.fence",
    pass: ({ name, token }) => `SELECT fencelock.advance('${name}', ${token})`,
  },
  mysql: {
    pool: (uri, connectionLimit) =>
      mysql.createPool({ uri, connectionLimit, multipleStatements: true }),
    rows: ([rows]) => rows,
    notes: "CREATE TABLE notes (id int UNIQUE)",
    // Unlike the tables of transactions and locks, this one is not cached. MariaDB gives the age of
    // a statement in milliseconds, and MySQL only in ticks of a second.
    waiting: `SELECT 1 FROM information_schema.processlist
      WHERE db = DATABASE() AND info LIKE '%FOR UPDATE%' AND id <> CONNECTION_ID()
      /*M! AND time_ms > 50 */ /*!80000 AND time > 1 */`,
    unlessPresent: "ON DUPLICATE KEY UPDATE id = id",
    fenceTable: "fencelock_fence",
    queueAtFence: (name) => `SELECT 1 FROM fencelock_fence WHERE guard = '${name}' FOR UPDATE`,
    pass: ({ name, token }) => `CALL fencelock_pass('${name}', ${token}, '', TRUE)`,
  },
}

/** Creates a database. schema is that of the fence, and settings are for ALTER DATABASE. */
export async function database(t, dialect, { schema, settings = [], bouncer } = {}) {
  const { notes, waiting, rows, unlessPresent, fenceTable, queueAtFence, pass } = dialects[dialect]
  const created = await control("POST", `${process.env.TEST_RIG}/databases/${dialect}`)
  const url = bouncer ? created.pgbouncer : created.url

  const pool = (t, size, at = url) => {
    const started = dialects[dialect].pool(at, size)
    defer(t, () => started.end())
    return started
  }
  const admin = pool(t, 4, created.url)
  const query = async (sql) => rows(await admin.query(sql))

  await query("CREATE TABLE accounts (id int PRIMARY KEY, balance int)")
  await query(notes)
  await query("CREATE TABLE entries (id serial PRIMARY KEY, owner int, details json)")

  const flags = schema ? ["--schema", schema] : []
  const installation = await cli("sql", dialect, "--output", "json", ...PROTECTION, ...flags)
  for (const statement of JSON.parse(installation).statements) await query(statement)
  for (const setting of settings) {
    await query(`ALTER DATABASE "${new URL(created.url).pathname.slice(1)}" SET ${setting}`)
  }

  const blocked = () => eventually("a statement waits", async () => (await query(waiting)).length)
  const unblocked = () => eventually("nothing waits", async () => !(await query(waiting)).length)

  // Creates an account with a balance of 100.
  async function account() {
    const created = newAccount()
    await query(`INSERT INTO accounts VALUES (${created.id}, 100)`)
    return created
  }

  // Returns an account that has no row yet.
  function newAccount() {
    const id = randomInt(1000, 2 ** 31)
    const name = `accounts/${id}`
    const set = (balance) => `UPDATE accounts SET balance = ${balance} WHERE id = ${id}`

    return {
      id,
      name,
      set,
      upsert: `INSERT INTO accounts VALUES (${id}, 0) ${unlessPresent}`,
      note: `INSERT INTO notes VALUES (${id})`,
      notes: async () => (await query(`SELECT id FROM notes WHERE id = ${id}`)).length,
      entry: `INSERT INTO entries (owner) VALUES (${id})`,
      entries: async () => (await query(`SELECT id FROM entries WHERE owner = ${id}`)).length,
      balance: async () =>
        (await query(`SELECT balance FROM accounts WHERE id = ${id}`))[0].balance,
      holder: (token) => new Sequencer(name, BigInt(token)),

      // Lets a holder write as soon as the open transaction ends, ahead of any later one.
      async queueWrite(token, balance) {
        const statements = [queueAtFence(name), pass({ name, token }), set(balance)]
        const written = query(`BEGIN; ${statements.join("; ")}; COMMIT`)
        await Promise.race([blocked(), written])
        return { written }
      },
    }
  }

  return { url, fenceTable, query, pool, account, newAccount, blocked, unblocked }
}

/** Starts a proxy that can reset or silence its clients' connections without telling the database. */
export async function startNAT(t, url) {
  const { hostname, port } = new URL(url)
  const links = []
  const server = net.createServer({ noDelay: true }, (near) => {
    const far = net.connect({ host: hostname, port, noDelay: true })
    near.on("error", () => {}).pipe(far)
    far.on("error", () => {}).pipe(near)
    links.push({ near, far })
  })

  await once(server.listen(0, hostname), "listening")
  defer(t, () => {
    server.close()
    for (const socket of links.flatMap(Object.values)) socket.destroy()
  })

  return {
    url: url.replace(`:${port}/`, `:${server.address().port}/`),
    silence: () => links.forEach(({ near, far }) => near.unpipe(far)),
    resume: () => links.forEach(({ near, far }) => near.unpipe(far).pipe(far)),
    reset: () => links.forEach(({ near }) => near.resetAndDestroy()),
  }
}
