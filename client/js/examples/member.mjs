// Starts a server for your tests, with the fencelock in your PATH, and stops it when they exit.
// With node:test, import or require this module first in each test file. With Vitest or Jest, name
// it in the setting globalSetup.
//
// It has no await, because the modules that are imported after it would not wait, and would make
// their clients for the cluster of your shell. It needs Node.js 26.4 or later.

import { spawn } from "node:child_process"
import { mkdtempSync, openSync, readFileSync, rmSync } from "node:fs"
import { createRequire } from "node:module"
import { BoundSocket } from "node:net"
import { tmpdir } from "node:os"
import { basename, join } from "node:path"

const modules = Object.values(createRequire(import.meta.url).cache)
if (modules.some(({ id, loaded }) => loaded && basename(id) === "fencelock.js")) {
  throw new Error(
    "import member.mjs before fencelock and your application, " +
      "or their clients may use the cluster of your shell",
  )
}

const sockets = [1, 2, 3].map(() => new BoundSocket({ host: "127.0.0.1", port: 0 }))
const [client, peer, http] = sockets.map((socket) => `127.0.0.1:${socket.address().port}`)
for (const socket of sockets) socket.close()

// Neither the server nor the clients get your shell's cluster, login, TLS or configuration file.
for (const name of Object.keys(process.env)) {
  if (name.startsWith("FENCELOCK_")) delete process.env[name]
}
// dotenv would fill in the variables that are missing, but it leaves empty ones alone.
for (const name of ["CONFIG", "TLS_DIR"]) process.env[`FENCELOCK_${name}`] = ""
for (const name of ["CACERT", "CERT", "KEY", "USER", "PASSWORD", "JWT_FILE", "NAMESPACE"]) {
  process.env[`FENCELOCK_CLIENT_${name}`] = ""
}
process.env.FENCELOCK_HTTP = http
process.env.FENCELOCK_CLIENT_ENDPOINTS = client // for the command line

const directory = mkdtempSync(join(tmpdir(), "fencelock-"))
const log = join(directory, "log")
const flags = [
  `--data-dir=${join(directory, "data")}`,
  `--listen-client=${client}`,
  `--listen-peer=${peer}`,
  `--listen-http=${http}`,
  "--listen-metrics=off",
]
const stdio = ["ignore", "ignore", openSync(log, "w")]
const member = spawn("fencelock", ["server", ...flags], { stdio })
member.unref()
process.on("exit", () => {
  member.kill("SIGKILL")
  rmSync(directory, { recursive: true, maxRetries: 3 })
})
process.on("SIGTERM", () => process.exit(143)) // by default, a signal skips the event "exit"

const printed = (pattern) => pattern.test(readFileSync(log, "utf8"))
const fail = (what) => {
  throw new Error(`fencelock server ${what}\n${readFileSync(log)}`)
}
if (!member.pid) fail("cannot be run: is fencelock in your PATH?")
member.on("exit", () => fail("has stopped"))

for (let waited = 0; !printed(/^ready /m); waited += 20) {
  if (printed(/^fencelock: /m) || waited > 60_000) fail("has not started")
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 20) // sleeps
}

// Vitest and Jest want a function.
export default () => {}
