// What the package needs from Node.js. Other modules get it as "#node", which package.json maps to
// this file, or to node.mjs for a bundler. Keep the two alike.

"use strict"

const path = require("node:path")
const worker_threads = require("node:worker_threads")

function startKeeperThread(options) {
  return new worker_threads.Worker(path.join(__dirname, "fencelock-keeper.js"), options)
}

module.exports = {
  async_hooks: require("node:async_hooks"),
  crypto: require("node:crypto"),
  dns: require("node:dns"),
  events: require("node:events"),
  fs: require("node:fs"),
  http: require("node:http"),
  https: require("node:https"),
  net: require("node:net"),
  os: require("node:os"),
  path,
  tls: require("node:tls"),
  util: require("node:util"),
  worker_threads,
  startKeeperThread,
}
