// What the tests share. They run in test/integration/clients, whose README lists the variables.

import assert from "node:assert/strict"
import { execFile, spawn } from "node:child_process"
import { randomUUID } from "node:crypto"
import { once } from "node:events"
import { mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from "node:fs"
import { tmpdir } from "node:os"
import { join } from "node:path"
import { createInterface } from "node:readline"
import { setTimeout as sleep } from "node:timers/promises"
import { promisify } from "node:util"
import { Client, UnavailableError } from "fencelock"

assert(
  process.env.TEST_RIG,
  "run the tests in the rig: go run ../../test/integration/clients npm test",
)

export const members = process.env.FENCELOCK_HTTP.split(",")
export const root = new URL("..", import.meta.url)
/** In this directory, "fencelock" is the package that pack.sh has installed. */
export const tests = new URL(".", import.meta.url)

/** Returns a lock's name that no other test uses. */
export const unique = () => `js/${randomUUID()}`

const cleanups = new WeakMap()

/** Like t.after, but in reverse order, so that a client is closed before its proxy. */
export function defer(t, cleanup) {
  if (!cleanups.has(t)) {
    cleanups.set(t, [])
    t.after(async () => {
      for (const next of cleanups.get(t)) await next()
    })
  }
  cleanups.get(t).unshift(cleanup)
}

/** Calls the rig's control API. */
export async function control(method, url, body) {
  let response, text
  await eventually("the member has a leader", async () => {
    response = await fetch(url, { method, body: body && JSON.stringify(body) })
    text = await response.text()
    return response.status !== 503 // a stall of the machine causes an election
  })

  assert(response.ok, text)
  return text && JSON.parse(text)
}

/** Starts a fault proxy in front of a member. */
export async function startProxy(t, target = members[0]) {
  const started = await control("POST", `${process.env.TEST_RIG}/proxies`, { target })
  const at = started.control
  defer(t, () => control("DELETE", at))

  return {
    url: started.url,
    inject: (fault, method, path, more) =>
      control("POST", `${at}/rules`, { fault, method, path, ...more }),
    heal: () => control("DELETE", `${at}/rules`),
    retarget: (target) => control("PUT", `${at}/target`, { target }),
    deliver: () => control("POST", `${at}/deliver`),
    requests: async (method, path) =>
      (await control("GET", `${at}/requests?method=${method}&path=${path}`)) ?? [],
  }
}

/** Starts a cluster of the test's own. */
export async function startCluster(t, options = {}) {
  const started = await control("POST", `${process.env.TEST_RIG}/clusters`, options)
  defer(t, () => control("DELETE", started.control))
  return started
}

/** Returns a client whose warnings are collected, and whose locks outlast a stalled machine. */
export function newClient(t, options) {
  const warnings = []
  const logger = { warn: (message) => warnings.push(message) }
  const client = new Client({ ttl: "60s", logger, ...options })
  defer(t, () => client.close())
  return Object.assign(client, { warnings })
}

/** Runs the command fencelock, and returns its output. */
export async function cli(...args) {
  return (await promisify(execFile)(process.env.FENCELOCK_BIN, args)).stdout
}

export async function inspect(name) {
  const state = await control("GET", `${members[1]}/v1/locks/${encodeURIComponent(name)}`)
  return { ...state, holders: state.holders ?? [], waiters: state.waiters ?? [] }
}

/** Takes a lock away from its first holder. */
export async function breakLock(name) {
  const { holders } = await inspect(name)
  const path = `break/${encodeURIComponent(name)}?token=${holders[0].token}`
  await control("POST", `${members[1]}/v1/${path}`)
}

/** Writes a record as a service does that was handed the lock's sequencer. */
export function writeAsService(lock, key, body) {
  const url = `${members[0]}/v1/kv/${lock.name}?key=${key}`
  return eventually("the service has written", async () => {
    const read = await fetch(url, lock)
    const headers = { ...lock.headers, "Fence-Revision": read.headers.get("Fence-Revision") }
    return (await fetch(url, { method: "PUT", headers, body })).ok
  })
}

export async function eventually(what, condition, seconds = 60) {
  const end = Date.now() + seconds * 1000
  while (!(await condition())) {
    assert(Date.now() < end, `after ${seconds} s, still waiting until ${what}`)
    await sleep(25)
  }
}

export function awaitWaiters(name, count) {
  return eventually(`${count} wait`, async () => (await inspect(name)).waiters.length === count)
}

/** Waits until a lock is free. It gives up long before the TTL of newClient could free the lock. */
export function awaitFree(name) {
  return eventually("it is free", async () => (await inspect(name)).holders.length === 0, 30)
}

/** Repeats a call with a short timeout for as long as a stalled machine makes it time out. */
export function retryUntilAnswered(call) {
  return call().catch((error) => {
    if (error instanceof UnavailableError) return retryUntilAnswered(call)
    throw error
  })
}

export function awaitAbort(signal) {
  return eventually("the signal is aborted", () => signal.aborted)
}

/** Starts an Express app, and returns its URL. */
export async function serve(t, app) {
  const server = app.listen(0, "127.0.0.1")
  await once(server, "listening")
  defer(t, () => server.close().closeAllConnections())
  return `http://127.0.0.1:${server.address().port}`
}

/** Runs a module in a process of its own. line() returns its next line of output. */
export function startProgram(t, source, { env, cwd = tests } = {}) {
  const child = spawn(process.execPath, ["--input-type=module", "--eval", source], {
    cwd,
    env: { ...process.env, ...env },
    stdio: ["pipe", "pipe", "pipe"],
  })
  defer(t, () => child.kill("SIGKILL"))

  let stderr = ""
  child.stderr.on("data", (chunk) => (stderr += chunk))
  const lines = createInterface({ input: child.stdout })[Symbol.asyncIterator]()
  const closed = once(child, "close")

  return {
    child,
    line: async () => (await lines.next()).value ?? assert.fail(`no more output: ${stderr}`),
    async exits(want = 0) {
      const [code] = await closed
      assert.equal(code, want, stderr)
      return stderr
    },
  }
}

/** Returns a directory with these files, in which the package and the libraries can be imported. */
export function project(t, files) {
  const outer = temporaryDirectory(t)
  const directory = join(outer, "project")
  mkdirSync(directory)

  symlinkSync(new URL("node_modules", tests), join(outer, "node_modules"))
  symlinkSync(new URL("node_modules", root), join(directory, "node_modules"))
  for (const [name, text] of Object.entries(files)) writeFileSync(join(directory, name), text)
  return directory
}

export function temporaryDirectory(t) {
  const directory = mkdtempSync(join(tmpdir(), "fencelock-"))
  defer(t, () => rmSync(directory, { recursive: true }))
  return directory
}
