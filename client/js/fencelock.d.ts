/// <reference types="node" />

/** The base of all errors below. On its own, a refusal whose message says what to do. */
export class FencelockError extends Error {
  /** The HTTP status, if a member has refused the request. */
  readonly status?: number
}

/** Somebody else held the lock for the whole timeout. Try again later. */
export class LockedError extends FencelockError {
  /** The holder's owner, if the member has named one. */
  readonly owner?: string
}

/**
 * The lock is not held any more: it has expired, or was broken or released. Take it again, and
 * start from a fresh read. Writes that were acknowledged before stay. If renewals have failed,
 * `cause` is the last failure.
 */
export class LostError extends FencelockError {
  /**
   * The lock's function has returned, and if it was seen to write behind the fence, some of that
   * was committed: do not repeat the work. After release, it is always false, because only the
   * caller knows. It is also false inside a fenced transaction, and once the error has left the
   * function of an enclosing lock.
   */
  readonly completed: boolean
}

/** The lock was given up at maxSilence or maxDuration. Find out why the work hung. */
export class OverdueError extends LostError {}

/** A transaction or record operation was refused, and wrote nothing. Take the lock again. */
export class StaleError extends FencelockError {}

/**
 * The fence was not passed, because the database has lost a transaction that this holder has
 * committed. Roll back, take the lock again, and check the data.
 */
export class FenceLostError extends FencelockError {}

/** The fence was busy, or the transaction has read too early. Roll back, and run it again. */
export class ConflictError extends FencelockError {}

/** A write may or may not have been applied. Read before you write again. */
export class UncertainError extends FencelockError {}

/** No member has answered in time, and nothing was changed. Try again. */
export class UnavailableError extends FencelockError {}

/** The caller has waited 10 seconds for a lock under which it was started. Pass the lock on. */
export class ReentrantError extends FencelockError {}

/** A tick was left out: a later one has started, or it has failed and is not tried again. */
export class SkippedError extends FencelockError {}

/**
 * Nothing was written, and taking the lock again cannot help: the program uses the fence wrongly,
 * or the fence is not installed, or is ahead of the cluster. The message says what to correct.
 */
export class FenceError extends FencelockError {}

/** The login is wrong or missing, or its user lacks a grant for the lock. */
export class DeniedError extends FencelockError {}

/** TLS is set up wrongly: a file, the CA, the client certificate, or the scheme of an endpoint. */
export class TLSError extends FencelockError {}

/** A number with a unit, such as "500ms", "30s", "1.5m" or "24h". A bare number is refused. */
export type Duration = `${number}${"ms" | "s" | "m" | "h"}`

/** Options of each call. Those of a client are the defaults of its calls. */
export interface ClaimOptions {
  /**
   * How soon others get the lock if this process dies: whole seconds, from "1s" to "60s". The
   * default is "15s".
   */
  ttl?: Duration
  /** Identifies the holder to operators. The default is host:pid. */
  owner?: string
  /** Up to 20 labels that operators see. Keys contain no "=" or ",", and values no ",". */
  labels?: Readonly<Record<string, string>>
}

export interface WaitOptions extends ClaimOptions {
  /**
   * How long to wait before the call rejects with LockedError or UnavailableError. "0s" tries
   * once. The cluster always has 5 seconds for its first answer. By default, there is no limit.
   */
  timeout?: Duration
  /** Ends the wait, and rejects with the signal's reason. It has no effect after the wait. */
  signal?: AbortSignal
  /**
   * How long the work may go without progress, at least "1s"; by default, there is no limit.
   * Progress is a write by this process behind the fence, or a call of progress. At the limit, the
   * lock is lost with OverdueError, and goes to the next holder even if the work goes on.
   */
  maxSilence?: Duration
  /** Like maxSilence, but the time counts from the grant, whatever the progress. */
  maxDuration?: Duration
}

export interface ExclusiveOptions extends WaitOptions {
  shared?: false
}

export interface LockOptions extends WaitOptions {
  /** Holds the lock together with other shared holders, but not with an exclusive one. */
  shared?: boolean
}

export interface AcquireOptions extends LockOptions {
  /** Takes a permit of the semaphore with this name and limit, instead of a lock. */
  limit?: number
}

/** Pass every, tick or both. The default timeout is one period, or an hour without every. */
export interface OnceOptions extends WaitOptions {
  /**
   * The job's period, such as "1h": whole seconds, and at most 366 days. Without tick, the
   * tick is the current time, rounded down to a multiple of it on the clock of zone. A start that is
   * up to 5 s early, and at most half a period, counts for the coming tick.
   */
  every?: Duration
  /**
   * The zone in which the job is scheduled, such as "Europe/Berlin". The default is "UTC", and any
   * other needs a period that divides a day. On a host that has summer time, a period longer than an
   * hour is refused without it.
   */
  zone?: string
  /** The time for which the run is scheduled, in whole seconds: the same in all processes. */
  tick?: Date
  /** Nobody tries the tick again if its run fails or is interrupted. */
  atMostOnce?: boolean
}

export interface ClientOptions extends ClaimOptions {
  /**
   * All members, each as host:port or http[s]://[user:password@]host:port[/path]; in a string, with
   * commas between them. The default is FENCELOCK_HTTP, or else 127.0.0.1:2382.
   */
  endpoints?: string | readonly string[]
  /** The default login is FENCELOCK_CLIENT_USER with FENCELOCK_CLIENT_PASSWORD. */
  user?: string
  password?: string
  /**
   * As for tls.connect: the contents of the files, not their names. The default is the files in
   * FENCELOCK_CLIENT_CACERT, FENCELOCK_CLIENT_CERT and FENCELOCK_CLIENT_KEY, or else those in the
   * directory FENCELOCK_TLS_DIR. They are read again for each new connection.
   */
  tls?: {
    ca?: string | Buffer | Array<string | Buffer>
    cert?: string | Buffer
    key?: string | Buffer
    pfx?: Buffer
    passphrase?: string
    servername?: string
  }
  /** Is told of failed renewals and of outages. The default is process.emitWarning. */
  logger?: { warn(message: string): void }
}

export type OnceResult<T> = { ran: true; value: T } | { ran: false; value?: undefined }

/** A cluster. Create one client and share it. It connects on first use. */
export class Client {
  /** Throws TypeError, RangeError or TLSError if an option is unknown or invalid. */
  constructor(options?: ClientOptions)
  lock: typeof lock
  semaphore: typeof semaphore
  acquire: typeof acquire
  once: typeof once
  locked: typeof locked
  /** Ends all waits, and releases all locks, whose signals are aborted. Exiting does that, too. */
  close(): Promise<void>
}

/**
 * Waits for a lock, runs work under it, releases it, and returns what work has returned. If work
 * throws, so does lock. If the lock was lost meanwhile, it rejects with LostError, whose cause is
 * the error of work, if any; an error of this package is passed on as it is.
 *
 * work must contain the whole of each transaction that it fences. One that is still open when work
 * ends cannot commit, and lock rejects with FenceError.
 *
 * This function and the next four use a shared client for FENCELOCK_HTTP.
 */
export function lock<T>(
  name: string,
  work: (lock: Lock) => T | PromiseLike<T>,
  options?: ExclusiveOptions,
): Promise<T>
export function lock<T>(
  name: string,
  work: (hold: Hold) => T | PromiseLike<T>,
  options: LockOptions,
): Promise<T>

/** Like lock, but up to limit callers run at a time. All of them must pass the same limit. */
export function semaphore<T>(
  name: string,
  limit: number,
  work: (permit: Hold) => T | PromiseLike<T>,
  options?: WaitOptions,
): Promise<T>

/** Waits for a lock, for work that does not fit into a function. The caller must release it. */
export function acquire(
  name: string,
  options?: ExclusiveOptions & { limit?: undefined },
): Promise<Lock & Releasable>
export function acquire(name: string, options: AcquireOptions): Promise<Hold & Releasable>

/**
 * Runs work under a lock, unless it has succeeded for this tick, here or in another process.
 * Rejects with SkippedError if the tick is left out, and with UncertainError if its success may not
 * have been recorded. Inside a fenced transaction, it rejects with FenceError. So it does, and
 * records a failure, if the last fenced transaction of work was rolled back.
 *
 * If work returns while it has the lock, it has succeeded, so work that stops early must throw. A
 * run that has reached maxSilence or maxDuration never succeeds.
 */
export function once<T>(
  name: string,
  work: (lock: Lock) => T | PromiseLike<T>,
  options: OnceOptions,
): Promise<OnceResult<T>>

/**
 * Wraps a function, so that each call runs under a lock. work gets the lock, and then the call's
 * arguments. name may depend on the arguments.
 */
export function locked<This, Args extends unknown[], T>(
  name: string | ((this: This, ...args: Args) => string),
  work: (this: This, lock: Lock, ...args: Args) => T | PromiseLike<T>,
  options?: ExclusiveOptions,
): (this: This, ...args: Args) => Promise<T>
export function locked<This, Args extends unknown[], T>(
  name: string | ((this: This, ...args: Args) => string),
  work: (this: This, hold: Hold, ...args: Args) => T | PromiseLike<T>,
  options: LockOptions,
): (this: This, ...args: Args) => Promise<T>

/** A lock in any mode, or a permit. Only an exclusive lock has a token. */
export interface Hold {
  readonly name: string
  /** Aborted, with a LostError as its reason, when the lock is lost or released. */
  readonly signal: AbortSignal
  /** False once the lock is released, is known to be lost, or may have expired. */
  readonly held: boolean
  /** Throws LostError unless the lock is held. It sends no request. */
  check(): void
  /**
   * Reports that the work has advanced, so that maxSilence begins anew. It sends no request, and
   * does nothing if the lock has no such limit, or has ended.
   */
  progress(): void
}

export interface Releasable {
  /**
   * Releases the lock. It rejects with LostError if that was lost before, and with FenceError if a
   * transaction that it has fenced is open, which then cannot commit. May be called twice.
   */
  release(): Promise<void>
}

/** An exclusive lock. */
export interface Lock extends Hold {
  /** The fencing token, in decimal: it may be too large for a number. */
  readonly token: string
  /** The lock's name and token, such as "accounts/42#1234". */
  readonly sequencer: string
  /** The headers for one request to a fenced service. Each use gives a new request name. */
  readonly headers: { "Fencing-Token": string; "Fencing-Request": string }
  /** Reads a record behind the lock's fence. */
  get(key: string): Promise<Buffer | undefined>
  /** Writes a record of up to 1 MiB. Any error but UncertainError means that it was not written. */
  put(key: string, value: string | Uint8Array): Promise<void>
  /** Deletes a record, if it exists. The errors are those of put. */
  delete(key: string): Promise<void>
  /** Calls the function fence with this lock. */
  fence(dialect: Dialect, tx: Connection | QueryFunction, options?: FenceOptions): Promise<void>
  fence<T>(
    dialect: Dialect,
    tx: Connection | QueryFunction,
    work: TransactionWork<T>,
    options?: FenceOptions,
  ): Promise<T>
  /** Calls the function transaction with this lock. */
  transaction<T>(
    dialect: Dialect,
    db: Connection | Pool,
    work: TransactionWork<T>,
    options?: TransactionOptions,
  ): Promise<T>
}

/** "mysql" is also for MariaDB. */
export type Dialect = "postgresql" | "mysql" | "sqlite"

/** One connection of pg, mysql, mysql2 or sqlite3, or a wrapper around one of another driver. */
export type Connection =
  | { query: Function; escapeLiteral: Function }
  | { query: Function; threadId: number | null }
  | { all: Function; interrupt: Function }
  | { query: QueryFunction; singleConnection: true }

/** A pool of pg, mysql or mysql2. */
export type Pool = { connect: Function; totalCount: number } | { getConnection: Function }

/** Runs a statement in the caller's transaction, and returns its rows in any form. */
export type QueryFunction = (sql: string, parameters?: any) => object | PromiseLike<unknown>

/** The name and token of an exclusive lock that is held elsewhere. */
export class Sequencer {
  /** Parses a Fencing-Token header. Throws FenceError unless it is of the lock with this name. */
  static parse(text: string | string[] | null | undefined, options: { name: string }): Sequencer
  constructor(name: string, token: string | bigint)
  readonly name: string
  readonly token: string
  /** Returns the text, such as "accounts/42#1234". */
  toString(): string
}

export type Guard = Lock | Sequencer

/** The handle of a fenced transaction. It refuses statements once its function has ended. */
export interface Transaction {
  /** Takes and returns what the driver's query does (all, for sqlite3), but always as a promise. */
  query<Result = any>(statement: string | object, parameters?: unknown): Promise<Result>
}

export interface FenceOptions {
  /** The fence's schema in PostgreSQL. The default is FENCELOCK_SQL_SCHEMA, or else "fencelock". */
  schema?: string
}

export interface TransactionOptions extends FenceOptions {
  /** The default is that of the connection. SQLite is always serializable. */
  isolation?: "read committed" | "repeatable read" | "serializable"
}

export type TransactionWork<T> = (tx: Transaction) => T | PromiseLike<T>

/**
 * Passes the fence of one or more locks. Call it first in a transaction of your own, await it at
 * once, and roll back if it rejects: with StaleError if the token is out of date, with
 * ConflictError if the transaction has to start over, with FenceError if tx is a pool, is read-only
 * or has no open transaction, or with the driver's error.
 *
 * It then calls work, if any, and rejects with UncertainError if the transaction ends meanwhile.
 */
export function fence(
  dialect: Dialect,
  tx: Connection | QueryFunction,
  locks: Guard | readonly Guard[],
  options?: FenceOptions,
): Promise<void>
export function fence<T>(
  dialect: Dialect,
  tx: Connection | QueryFunction,
  locks: Guard | readonly Guard[],
  work: TransactionWork<T>,
  options?: FenceOptions,
): Promise<T>

/**
 * Begins a transaction, passes the fence, calls work, and commits. If work throws, it rolls back,
 * raises the fence in a transaction of its own, and throws the same error. It has the errors of
 * fence. UncertainError means that something may have been committed. If the rollback fails, it
 * closes the connection. On a single connection, other transactions and statements wait meanwhile.
 */
export function transaction<T>(
  dialect: Dialect,
  database: Connection | Pool,
  locks: Guard | readonly Guard[],
  work: TransactionWork<T>,
  options?: TransactionOptions,
): Promise<T>

/**
 * Calls work, whose statements need no fence, and returns its result. They are treated like those
 * of code that was not started under a lock. Send them through a pool or another connection.
 */
export function unfenced<T>(work: () => T): T
