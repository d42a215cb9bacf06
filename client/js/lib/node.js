// What the package needs from Node.js. Other modules get it as "#node", which package.json maps to
// this file, or to node.mjs for a bundler. Keep the two alike.

"use strict"

// A bundler with conditions of its own takes this file, and may leave it without a real require.
const load = process.getBuiltinModule

const path = load("node:path")
const worker_threads = load("node:worker_threads")

function startWorkerThread(options) {
  return new worker_threads.Worker(path.join(__dirname, "fencelock-worker.js"), options)
}

module.exports = {
  async_hooks: load("node:async_hooks"),
  crypto: load("node:crypto"),
  dns: load("node:dns"),
  events: load("node:events"),
  fs: load("node:fs"),
  http: load("node:http"),
  https: load("node:https"),
  net: load("node:net"),
  os: load("node:os"),
  path,
  tls: load("node:tls"),
  util: load("node:util"),
  worker_threads,
  startWorkerThread,
}
