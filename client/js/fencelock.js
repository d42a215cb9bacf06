// Distributed locks with fencing tokens; fencelock.d.ts describes what is exported.

import { randomUUID } from "node:crypto"
import { hostname, uptime as clock } from "node:os" // keeps running while the machine sleeps
import { setTimeout as sleep } from "node:timers/promises"

export class FencelockError extends Error {
  name = this.constructor.name
}
export class LockedError extends FencelockError {}
export class LostError extends FencelockError {}
export class UncertainError extends FencelockError {}

const encode = (name) => name.split("/").map(encodeURIComponent).join("/")

// survey asks all endpoints for their cluster's ID. Once one has answered or failed, the others have half a second.
async function survey(endpoints) {
  const clusters = {}
  const stop = new AbortController()
  const ask = async (endpoint) => {
    const answer = await fetch(new URL("/v1/cluster", endpoint), { redirect: "manual", signal: stop.signal })
    const { id } = await answer.json()
    if (id) clusters[endpoint] = id
  }
  const answers = endpoints.map((endpoint) => ask(endpoint).catch(() => {})) // the request for the lock reports what is wrong
  await Promise.race([...answers, sleep(3000, null, { ref: false })])
  await Promise.race([Promise.all(answers), sleep(500, null, { ref: false })])
  stop.abort()
  return clusters
}

export class Client {
  _clusters = {} // the cluster's ID, for each endpoint that has told it

  constructor({ endpoints, user, password } = {}) {
    this._endpoints = (endpoints || process.env.FENCELOCK_HTTP || "http://127.0.0.1:2382").split(",")
    this._headers = user ? { Authorization: "Basic " + Buffer.from(`${user}:${password}`).toString("base64") } : {}
  }

  async lock(name, work, { timeout = Infinity, ttl = 15, owner = `${hostname()}:${process.pid}` } = {}) {
    const lock = new Lock(this, name)
    await this._requireOneCluster()
    await lock._take(ttl, owner, clock() + timeout)
    lock._keep()
    try {
      const result = await work(lock)
      lock.check()
      return result
    } finally {
      lock._released.abort()
      await lock._send("DELETE", "locks", {}, { until: clock() + 3 }).catch(() => {}) // the lock expires anyway
    }
  }

  // _requireOneCluster refuses endpoints of two clusters, each of which would grant the same lock.
  async _requireOneCluster() {
    if (this._endpoints.length > 1 && Object.keys(this._clusters).length === 0) {
      Object.assign(this._clusters, await survey(this._endpoints))
      this._endpoints.sort((a, b) => (b in this._clusters) - (a in this._clusters))
    }
    if (new Set(Object.values(this._clusters)).size > 1) {
      throw new FencelockError(`the endpoints lead to two clusters, ${JSON.stringify(this._clusters)}: list the endpoints of only one`)
    }
  }

  // _send tries the members in turn until one answers. Every request may be repeated:
  // it has an id, a token or a revision that makes copies harmless. resent means that the
  // request writes a record, and that an earlier copy has had no answer.
  async _send(method, path, query, { headers, body, patience = 3, until, resent }) {
    const writes = "key" in query && method !== "GET"
    for (;;) {
      const endpoint = this._endpoints[0]
      let problem
      try {
        const answer = await fetch(new URL(`/v1/${path}?${new URLSearchParams(query)}`, endpoint), {
          method, body, redirect: "manual", headers: { ...this._headers, ...headers }, signal: AbortSignal.timeout(Math.ceil(patience * 1000)), // it requires an integer
        })
        const data = Buffer.from(await answer.arrayBuffer())
        const missing = answer.status === 404 && answer.headers.has("Fence-Revision") // any other 404 comes from a proxy
        if (answer.ok || ("key" in query && (missing || answer.status === 412))) return { status: answer.status, headers: answer.headers, data }
        problem = answer.headers.get("content-type")?.includes("json") && JSON.parse(data).detail || `${answer.status} from ${endpoint}: is that fencelock's HTTP API?`
        if (answer.status < 500 || answer.status === 507) {
          const full = writes ? UncertainError : FencelockError // the write that fills the store is applied
          const Refusal = { 409: LostError, 423: LockedError, 507: full }[answer.status] ?? FencelockError
          if (!resent || answer.status === 409) throw new Refusal(problem)
          until = 0 // the refusal of this copy says nothing about the earlier one
        }
      } catch (error) {
        if (error instanceof FencelockError) throw error
        problem = error.cause?.message ?? error.message
      }
      this._endpoints = [...this._endpoints.filter((e) => e !== endpoint), endpoint]
      if (clock() >= until) throw Object.assign(new UncertainError(`${endpoint}: ${problem}`), { _unanswered: true })
      resent = writes
      await sleep(50)
    }
  }
}

class Lock {
  _tokenHeader = {}
  _released = new AbortController()
  _lost = new AbortController()
  _revision = ""
  _pending = null // a write without an answer
  _last = Promise.resolve() // the last request about records: each needs the revision of the one before

  constructor(client, name) {
    if (/(^|\/)\.\.?(\/|$)/.test(name)) throw new FencelockError(`${name} must not contain "." or ".." as a segment`) // URL would drop it, and name another lock
    this.name = name
    this.signal = this._lost.signal
    this._client = client
  }

  get headers() {
    return { ...this._tokenHeader, "Fencing-Request": randomUUID() }
  }

  _send(method, kind, query, options) {
    return this._client._send(method, `${kind}/${encode(this.name)}`, query, { ...options, headers: { ...this._tokenHeader, ...options.headers } })
  }

  async _take(ttl, owner, end) {
    const id = randomUUID() // lets a repeated request keep its place in the queue
    try {
      for (let first = true; ; first = false) {
        // Short enough to ask another member before the place in the queue is lost.
        const wait = Math.ceil(Math.max(0, Math.min(ttl / 2, end - clock())))
        const patience = wait + Math.max(1, ttl / 4), until = clock() + wait + ttl / 4 + 2
        this._tokenHeader = {}
        try {
          // The first request asks for an immediate answer, to tell a hung member from a busy lock.
          await this._extend("POST", { id, ttl, owner, wait: first ? 0 : wait }, first ? Math.min(patience, 3) : patience, until)
          if (clock() >= this._renewal) await this._extend("PUT", {}, 1, this._deadline) // it has waited, and little time may be left
          return
        } catch (error) {
          if (!(error instanceof LockedError || error instanceof LostError) || clock() >= end) throw error
        }
      }
    } catch (error) {
      await this._send("DELETE", "locks", { id }, { until: clock() + 1 }).catch(() => {})
      throw error
    }
  }

  async _extend(method, query, patience, until) {
    const sent = clock() // the TTL counts from the request, not from the answer
    const { sequencer, ttl } = JSON.parse((await this._send(method, "locks", query, { patience, until })).data)
    this.sequencer = sequencer
    this._tokenHeader = { "Fencing-Token": sequencer }
    this._renewal = sent + ttl / 3
    this._deadline = sent + ttl - Math.max(ttl / 10, 0.5)
  }

  async _keep() {
    const { signal } = this._released
    for (;;) {
      await sleep(Math.max(50, (this._renewal - clock()) * 1000), null, { signal }).catch(() => {})
      if (signal.aborted) return
      const patience = Math.max(0.5, (this._deadline - clock()) / 3)
      await this._extend("PUT", {}, patience, this._deadline - patience).catch((error) => { // no attempt ends long after the deadline
        if (error instanceof LostError && !signal.aborted) this._deadline = 0
      })
      if (clock() >= this._deadline) return this._lost.abort(new LostError(`${this.name} was lost`))
    }
  }

  check() {
    if (clock() >= this._deadline) throw new LostError(`${this.name} was not renewed in time, or somebody broke the lock`)
  }

  async get(key) {
    const { status, data } = await this._record("GET", key)
    return status === 200 ? data : undefined
  }

  async put(key, value) {
    const body = value === null ? undefined : Buffer.from(value)
    if (body?.length > 1 << 20) throw new FencelockError(`the value of ${key} is larger than 1 MiB`) // the member may hang up, which would look like a lost answer
    if (!this._revision || this._pending) await this.get(key)
    const { status } = await this._record(body ? "PUT" : "DELETE", key, body)
    if (status !== 412) return
    // A copy of this request was applied, or another service has written.
    const found = await this.get(key)
    if (found ? !body?.equals(found) : body) throw new UncertainError(`another service has written behind ${this.name}`)
  }

  _record(method, key, body) {
    this._last = this._last.catch(() => {}).then(async () => {
      if (this._pending) await this._request(...this._pending) // once it has an answer, no copy of it can be applied after this request
      return this._request(method, key, body)
    })
    return this._last
  }

  async _request(method, key, body) {
    this.check()
    const headers = this._revision ? { "Fence-Revision": this._revision } : {}
    const resent = this._pending !== null
    this._pending = null
    const answer = await this._send(method, "kv", { key }, { headers, body, until: this._deadline, resent }).catch((error) => {
      if (error._unanswered && method !== "GET") this._pending = [method, key, body]
      throw error
    })
    this._revision = answer.headers.get("Fence-Revision") ?? this._revision
    return answer
  }

  async transaction(dialect, connection, work) {
    this.check()
    return transaction(dialect, connection, this.name, this.sequencer, work)
  }
}

// The SQL of docs/fencing.md for each database:
//   literal  turns hex digits into a string
//   advance  raises the fence; a server waits at most a second for it
//   restore  restores the session's own timeout, if advance does not
//   evict    ends the sessions that hold the fence with a lower token
//   ours     is true while this transaction holds the fence
const dialects = {
  mysql: {
    begin: "SET autocommit = 0", // if the server ends the transaction, later statements must not commit
    literal: (hex) => `x'${hex}'`,
    advance: (guard, token) => ["SET @fencelock_timeout = @@innodb_lock_wait_timeout, innodb_lock_wait_timeout = 1",
      `INSERT INTO fencelock_fence (guard, token, writer) VALUES (${guard}, ${token}, CONNECTION_ID()) ON DUPLICATE KEY UPDATE
      writer = VALUES(writer) | IF(VALUES(token) < token, 1 << 63, 0), token = GREATEST(token, VALUES(token))`],
    restore: "SET innodb_lock_wait_timeout = @fencelock_timeout",
    evict: (guard, token) => ["SET TRANSACTION ISOLATION LEVEL READ UNCOMMITTED",
      `SELECT COALESCE(MAX(writer & ~(1 << 63)), 0) INTO @fencelock_holder FROM fencelock_fence
      WHERE guard = ${guard} AND (token < ${token} OR writer >> 63)`,
      "KILL @fencelock_holder"],
    ours: "writer = CONNECTION_ID()",
  },
  postgresql: {
    begin: "BEGIN",
    literal: (hex) => `convert_from(decode('${hex}', 'hex'), 'UTF8')`,
    advance: (guard, token) => [`WITH saved AS MATERIALIZED (SELECT current_setting('lock_timeout') AS timeout)
      INSERT INTO fencelock_fence AS fence (guard, token, xact)
      SELECT ${guard}, ${token}, CASE WHEN pg_try_advisory_xact_lock_shared(hash, ${token}::bigint::bit(32)::int)
          = pg_try_advisory_xact_lock_shared(~hash, (${token}::bigint >> 32)::int) IS NOT NULL THEN pg_current_xact_id() END
      FROM saved, hashtext('fencelock_fence'::regclass::oid::text || ${guard}) AS hash
      WHERE set_config('lock_timeout', '1s', true) IS NOT NULL
      ON CONFLICT (guard) DO UPDATE SET token = excluded.token, xact = excluded.xact WHERE fence.token <= excluded.token
      RETURNING set_config('lock_timeout', (SELECT timeout FROM saved), true)`],
    evict: (guard, token) => [`SELECT count(pg_terminate_backend(pid)) FROM pg_locks low JOIN pg_locks high USING (pid, locktype, objsubid, database),
          hashtext('fencelock_fence'::regclass::oid::text || ${guard}) AS hash
      WHERE locktype = 'advisory' AND objsubid = 2 AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
      AND low.classid = hash::oid AND high.classid = (~hash)::oid AND (high.objid::bigint << 32 | low.objid::bigint) < ${token}`],
    ours: "xact = pg_current_xact_id()",
  },
  sqlite: {
    begin: "BEGIN IMMEDIATE",
    literal: (hex) => `CAST(x'${hex}' AS TEXT)`,
    advance: (guard, token) => [`INSERT INTO fencelock_fence (guard, token, writer) VALUES (${guard}, ${token}, 1)
      ON CONFLICT (guard) DO UPDATE SET token = excluded.token, writer = 1 WHERE token <= excluded.token`],
    ours: "writer = 1",
  },
}

const timedOut = (error) => error.code === "55P03" || error.errno === 1205
const conflict = (error) => error.code === "40001" || error.errno === 1213 // serialization failure, deadlock
const notEvicted = (error) => error.code === "42501" || [1095, 1094].includes(error.errno) // no permission, or no such session

// advance begins a transaction and raises the fence. It evicts older holders that block it.
async function advance(connection, sql, guard, token) {
  const run = async (...statements) => {
    for (const statement of statements) await connection.query(statement)
  }
  for (const end = clock() + 60; ; ) {
    try {
      return await run(sql.begin, ...sql.advance(guard, token))
    } catch (error) {
      if (timedOut(error) && clock() < end) await run("ROLLBACK", sql.begin, ...sql.evict(guard, token)).catch((e) => { if (!notEvicted(e)) throw e })
      else if (!conflict(error)) throw error
    } finally {
      if (sql.restore) await run(sql.restore).catch(() => {}) // on a dead connection, the first error is more useful
    }
    await run("ROLLBACK")
  }
}

// isOneConnection reports whether an object is known to be one connection: it has the server's ID of its session, as in pg
// (processID) and mysql2 (threadId), or its author says so. A pool would lend the fence's open transaction to its other
// users, and queries cannot expose it: while it is idle, it runs them all on one connection.
const isOneConnection = (connection) => "processID" in connection || "threadId" in connection || connection.singleConnection === true

// rowsOf runs a SELECT. It refuses a result that it cannot read, which would otherwise pass for the fence's consent.
async function rowsOf(connection, statement) {
  const result = await connection.query(statement)
  const rows = result?.rows ?? (Array.isArray(result?.[0]) ? result[0] : result) // the result formats of pg, mysql2 and others
  if (!Array.isArray(rows)) {
    throw new FencelockError("the connection's query method does not return rows: use the driver's promise API, such as mysql2/promise")
  }
  return rows
}

// inTransaction reports whether the connection has an open transaction, and leaves that as it is.
async function inTransaction(dialect, connection) {
  if (dialect === "postgresql") { // a local setting outlives its statement only in a transaction
    await rowsOf(connection, "SELECT set_config('fencelock.probe', 'on', true)")
    return (await rowsOf(connection, "SELECT 1 WHERE current_setting('fencelock.probe', true) = 'on'")).length > 0
  }
  await rowsOf(connection, "SELECT 1") // a driver that wants callbacks would not report the errors below
  try {
    await connection.query(dialect === "mysql" ? "SET TRANSACTION READ WRITE" : "BEGIN")
  } catch (error) {
    if (error.errno === 1568 || /within a transaction/.test(error.message)) return true
    throw error
  }
  await connection.query("ROLLBACK")
  return false
}

const busy = new WeakSet() // connections that a call of transaction is using

export async function transaction(dialect, connection, guard, sequencer, work) {
  const [, name, token] = /^(.+)#(\d+)$/.exec(sequencer) ?? []
  if (!name || decodeURIComponent(name) !== guard) throw new FencelockError(`${sequencer} is not a sequencer for the lock ${guard}`)
  const sql = dialects[dialect]
  const quoted = sql.literal(Buffer.from(guard).toString("hex"))
  const missing = async () => {
    const rows = await rowsOf(connection, `SELECT 1 FROM fencelock_fence WHERE guard = ${quoted} AND token = ${token} AND ${sql.ours}`)
    return rows.length === 0
  }
  const end = async (statement) => {
    await connection.query(statement)
    if (dialect === "mysql") await connection.query("SET autocommit = 1")
  }
  if (!isOneConnection(connection)) {
    throw new FencelockError("this may be a pool: take one connection from it (connect or getConnection), pass that, and release it " +
      "afterwards. If it is one connection of a driver other than pg and mysql2, pass { query, singleConnection: true }")
  }
  if (busy.has(connection)) { // a rollback would end the other call's transaction
    throw new FencelockError("another transaction is using this connection: take a connection from a pool for each one, and do not nest them")
  }
  busy.add(connection)
  let begun = false // until then, a rollback would discard the caller's work
  try {
    if (await inTransaction(dialect, connection)) {
      throw new FencelockError("the connection has an open transaction, and the fence must come first: " +
        "commit or roll back before this call, or move the earlier statements into its function")
    }
    begun = true
    await advance(connection, sql, quoted, token)
    if (await missing()) throw new LostError(`a newer holder of ${guard} has used the fence`)
    const result = await work()
    if (await missing()) throw new FencelockError("the transaction ended before its function did")
    if (dialect !== "postgresql") await connection.query(`UPDATE fencelock_fence SET writer = 0 WHERE guard = ${quoted}`)
    await end("COMMIT")
    return result
  } catch (error) {
    if (begun) await end("ROLLBACK").catch(() => {}) // the first error is more useful
    throw error
  } finally {
    busy.delete(connection)
  }
}

const sharedClients = new Map() // by FENCELOCK_HTTP; a client remembers which member answers

export function lock(name, work, options) {
  const endpoints = process.env.FENCELOCK_HTTP
  if (!sharedClients.has(endpoints)) sharedClients.set(endpoints, new Client({ endpoints }))
  return sharedClients.get(endpoints).lock(name, work, options)
}
