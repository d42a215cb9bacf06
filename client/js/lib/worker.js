// The renewal worker is a thread that renews sessions, so that a busy event loop does not lose its
// locks, and so that they can be released in the "exit" event, where this thread can do no more I/O.
// It also gives up the locks whose work is overdue; see limits.js.

"use strict"

const { startWorkerThread } = require("#node")
const { MessageChannel, receiveMessageOnPort } = require("#node").worker_threads
const { serve } = require("./renewals.js")
const { monotonicNow } = require("./time.js")

const EXIT_TIMEOUT = 2000

let shared

/** Returns the renewal worker that all clients share, once it runs. */
function startRenewalWorker(warn) {
  shared ??= startWorker().catch((error) => {
    warn(
      `no worker thread (${error.message}), so locks are lost while the event loop is blocked, ` +
        `and are not released at exit. If you use a bundler, mark "fencelock" as external ` +
        "(in Next.js, with serverExternalPackages)",
    )

    const { port1, port2 } = new MessageChannel()
    serve(port2)
    port2.unref()
    return new RenewalWorker(port1)
  })
  return shared
}

function startWorker() {
  return new Promise((resolve, reject) => {
    const { port1, port2 } = new MessageChannel()
    const worker = startWorkerThread({
      workerData: { port: port2 },
      transferList: [port2],
      // The program's loaders and preloaded modules must not run in this thread.
      execArgv: [],
      env: { ...process.env, NODE_OPTIONS: "" },
    })
    worker.unref()

    worker.on("error", reject)
    worker.on("exit", (code) => reject(new Error(`it has exited with code ${code}`)))
    port1.once("message", () => resolve(new RenewalWorker(port1, worker)))
  })
}

class RenewalWorker {
  #port
  #listeners = new Map() // by session ID, until the session has been closed

  constructor(port, worker) {
    this.#port = port
    port.on("message", (event) => this.#dispatch(event))
    port.unref()
    if (!worker) return

    const onExit = () => this.#exit()
    process.on("exit", onExit)
    worker.on("error", (error) => {
      shared = undefined
      process.off("exit", onExit)
      for (const id of this.#listeners.keys()) {
        this.#dispatch({ id, type: "gone", message: `the renewing thread has failed: ${error}` })
        this.#dispatch({ id, type: "closed" })
      }
    })
  }

  /** Renews a session. The listener gets the events renewed, failed, gone, exit and closed. */
  keep(session, listener) {
    this.#listeners.set(session.id, listener)
    this.#post({ type: "keep", ...session })
  }

  /** Enforces the limits of a claim. Its session's listener may get overdue, and then given-up. */
  enforce(id, claim) {
    this.#post({ type: "enforce", id, claim })
  }

  /** Reports that the signal of a claim with limits has been aborted. */
  ended(id, number) {
    this.#post({ type: "ended", id, number })
  }

  /** Stops renewing a session, and ends it. */
  close(id) {
    this.#post({ type: "close", id })
  }

  /** Delivers the events that are waiting for the event loop. */
  flush() {
    let received
    while ((received = receiveMessageOnPort(this.#port))) this.#dispatch(received.message)
  }

  #post(message) {
    this.#port.postMessage({ ...message, posted: monotonicNow() })
  }

  #dispatch(event) {
    const listener = this.#listeners.get(event.id)
    if (event.type === "closed") this.#listeners.delete(event.id)
    listener?.(event)
  }

  #exit() {
    if (this.#listeners.size === 0) return
    for (const listener of this.#listeners.values()) listener({ type: "exit" })

    const done = new Int32Array(new SharedArrayBuffer(4))
    this.#post({ type: "exit", done })
    Atomics.wait(done, 0, 0, EXIT_TIMEOUT)
  }
}

module.exports = { startRenewalWorker }
