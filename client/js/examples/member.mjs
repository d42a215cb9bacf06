// Starts a server for the test file that imports this module, with the fencelock in your PATH.

import { spawn } from "node:child_process"
import { once } from "node:events"
import { mkdtempSync, rmSync } from "node:fs"
import { createServer } from "node:net"
import { tmpdir } from "node:os"
import { join } from "node:path"
import { after } from "node:test"

const sockets = [1, 2, 3].map(() => createServer().listen(0, "127.0.0.1"))
await Promise.all(sockets.map((socket) => once(socket, "listening")))
const [client, peer, http] = sockets.map((socket) => `127.0.0.1:${socket.address().port}`)
await Promise.all(sockets.map((socket) => once(socket.close(), "close")))

const data = mkdtempSync(join(tmpdir(), "fencelock-"))
const flags = [
  "--listen-client",
  client,
  "--listen-peer",
  peer,
  "--listen-http",
  http,
  "--listen-metrics",
  "off",
]
const member = spawn("fencelock", ["server", "--data-dir", data, ...flags])
const stopped = once(member, "close")
after(async () => {
  member.kill("SIGKILL")
  await stopped
  rmSync(data, { recursive: true })
})

await new Promise((resolve, reject) => {
  let log = ""
  member.stderr.on("data", (text) => {
    log += text
    if (/^ready /m.test(log)) resolve()
  })
  stopped.then(() => reject(new Error(log)), reject)
})
process.env.FENCELOCK_HTTP = http
