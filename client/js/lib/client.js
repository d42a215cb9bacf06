// The calls that take locks.

"use strict"

const { acquireClaim } = require("./acquire.js")
const { runHolding, watchReentry } = require("./context.js")
const { FencelockError, LostError, OverdueError, StaleError } = require("./errors.js")
const { explainFailure } = require("./guards.js")
const { BaseLock, Lock, confirm, release } = require("./lock.js")
const {
  WAIT_OPTIONS,
  checkFunction,
  checkLimit,
  parseSettings,
  parseTarget,
} = require("./options.js")
const { explainExpiry, parseSchedule, resolveTick, runOnce } = require("./runs.js")
const { Sessions } = require("./session.js")
const { Scope, keepAlive } = require("./time.js")
const { stopTransactions } = require("./transaction.js")
const { Transport } = require("./transport.js")

const LOCK_OPTIONS = [...WAIT_OPTIONS, "shared"]
const ONCE_OPTIONS = [...WAIT_OPTIONS, "cron", "every", "zone", "tick", "atMostOnce"]

class Client {
  #endpoints
  #defaults
  #warn
  #transport
  #sessions
  #scope = new Scope()

  constructor(options) {
    const { transport, defaults, warn } = parseSettings(options)
    this.#endpoints = transport.endpoints
    this.#defaults = defaults
    this.#warn = warn
    this.#transport = new Transport(transport, {}, warn)
    this.#sessions = new Sessions(this.#transport, warn)
  }

  async lock(name, work, options) {
    return this.#run(parseTarget(name, options, this.#defaults, LOCK_OPTIONS), work)
  }

  async semaphore(name, limit, work, options) {
    if (limit === undefined) throw new TypeError("a semaphore needs a limit")
    const target = parseTarget(name, options, this.#defaults, WAIT_OPTIONS)
    return this.#run({ ...target, limit: checkLimit(limit) }, work)
  }

  async acquire(name, options) {
    const target = parseTarget(name, options, this.#defaults, [...LOCK_OPTIONS, "limit"])
    return handleOf(await this.#acquire(target), target)
  }

  locked(name, work, options) {
    return wrap(() => this, name, work, options)
  }

  async once(name, work, options) {
    checkFunction(work)
    const target = parseTarget(name, options, this.#defaults, ONCE_OPTIONS)
    const schedule = parseSchedule(options)

    const client = { transport: this.#transport, closed: this.#scope.signal }
    const { tick, timeout, left } = await keepAlive(resolveTick(client, target, schedule))
    const claim = await this.#acquire({ ...target, timeout: left }).catch((error) => {
      throw explainExpiry(error, name, tick, timeout)
    })

    try {
      const job = () => this.#call(claim, target, (lock) => work(lock, new Date(tick)))
      const start = { ...schedule, tick, at_most_once: Boolean(options.atMostOnce) }
      return await keepAlive(runOnce(claim, start, job))
    } finally {
      await release(claim)
    }
  }

  async close() {
    this.#scope.abort(new FencelockError("the client is closed: create a new one"))
    await keepAlive(this.#sessions.close())
    this.#transport.close()
  }

  async #run(target, work) {
    checkFunction(work)
    const claim = await this.#acquire(target)

    try {
      const result = await keepAlive(this.#call(claim, target, work))
      await confirm(claim, true)
      return result
    } finally {
      await release(claim)
    }
  }

  async #call(claim, target, work) {
    const lock = handleOf(claim, target)
    let result
    try {
      result = await runHolding(lock, target, this.#endpoints, work)
    } catch (error) {
      stopTransactions(claim)

      if (error instanceof LostError && error.completed) {
        const message = `the loss of another lock has cut short the function of ${claim.name}`
        throw new LostError(`${message}: read before you repeat it`, { cause: error })
      }

      // Node's own functions wrap the reason of their signal in an AbortError.
      const lost = error?.name === "AbortError" && claim.signal.aborted
      if (lost && error.cause === claim.signal.reason) throw error.cause

      // If the work was overdue, report that: the refused write is only a symptom.
      const ended = error instanceof StaleError && !claim.alive() && claim.signal.reason
      if (ended instanceof OverdueError) throw claim.lostError(ended.message, error)
      throw await explainFailure(claim, error)
    }

    const unfinished = stopTransactions(claim)
    if (unfinished) throw unfinished
    return result
  }

  async #acquire(target) {
    const client = {
      transport: this.#transport,
      sessions: this.#sessions,
      warn: this.#warn,
      closed: this.#scope.signal,
    }

    const scope = watchReentry(target, this.#endpoints)
    try {
      return await keepAlive(acquireClaim(client, { ...target, signal: scope.signal }))
    } finally {
      scope.abort()
    }
  }
}

function handleOf(claim, { shared, limit }) {
  return shared || limit ? new BaseLock(claim) : new Lock(claim)
}

// getClient is called with each call, since a module may wrap its functions before the program has
// set FENCELOCK_HTTP.
function wrap(getClient, name, work, options) {
  checkFunction(work)
  parseTarget(typeof name === "function" ? "unknown" : name, options, {}, LOCK_OPTIONS)

  const wrapper = async function (...args) {
    const lockName = typeof name === "function" ? name.apply(this, args) : name
    return getClient().lock(lockName, (lock) => work.call(this, lock, ...args), options)
  }

  // Frameworks inspect both: Express, for example, recognizes an error handler by its arity.
  return Object.defineProperties(wrapper, {
    name: { value: work.name },
    length: { value: Math.max(work.length - 1, 0) },
  })
}

const defaultClients = new Map() // by FENCELOCK_HTTP

function defaultClient() {
  const endpoints = process.env.FENCELOCK_HTTP
  if (!defaultClients.has(endpoints)) defaultClients.set(endpoints, new Client())
  return defaultClients.get(endpoints)
}

async function lock(name, work, options) {
  return defaultClient().lock(name, work, options)
}

async function semaphore(name, limit, work, options) {
  return defaultClient().semaphore(name, limit, work, options)
}

async function acquire(name, options) {
  return defaultClient().acquire(name, options)
}

async function once(name, work, options) {
  return defaultClient().once(name, work, options)
}

function locked(name, work, options) {
  return wrap(defaultClient, name, work, options)
}

module.exports = { Client, acquire, lock, locked, once, semaphore }
