// The counterpart of node.js for bundlers. A bundle that is an ES module has no require with which
// to load the modules of Node.js, and webpack bundles a thread's code only if it finds import.meta.

import { Worker } from "node:worker_threads"

export { default as async_hooks } from "node:async_hooks"
export { default as crypto } from "node:crypto"
export { default as dns } from "node:dns"
export { default as events } from "node:events"
export { default as fs } from "node:fs"
export { default as http } from "node:http"
export { default as https } from "node:https"
export { default as net } from "node:net"
export { default as os } from "node:os"
export { default as path } from "node:path"
export { default as tls } from "node:tls"
export { default as util } from "node:util"
export { default as worker_threads } from "node:worker_threads"

// Turbopack, the bundler of Next.js, bundles the thread's code only if the options are a literal.
export function startWorkerThread({ workerData, transferList, execArgv, env }) {
  return new Worker(new URL("./fencelock-worker.js", import.meta.url), {
    workerData,
    transferList,
    execArgv,
    env,
  })
}
