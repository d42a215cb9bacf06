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
 * start from a fresh read. Acknowledged writes stay if they went through a fence. Others may have
 * collided with the next holder's. If renewals have failed, `cause` is the last failure.
 */
export class LostError extends FencelockError {
  /**
   * The lock's function has run to its end, so do not repeat it blindly. After release, it is
   * always false, because only the caller knows. It is also false once the error has left the
   * function of an enclosing lock, even if the inner function has committed everything. Use lockAll
   * instead of nesting.
   */
  readonly completed: boolean
}

/** The lock was given up at maxSilence or maxDuration. Find out why the work hung. */
export class OverdueError extends LostError {}

/** A transaction or record operation was refused, and wrote nothing. Take the lock again. */
export class StaleError extends FencelockError {}

/**
 * The fence was not passed, because the database has lost a transaction that this holder has
 * committed. Take the lock again, and check the data.
 */
export class FenceLostError extends FencelockError {}

/**
 * The fence or the pool has been busy for a minute, or an update has met conflicts under its locks
 * for 10 seconds. Nothing was written. Try again.
 */
export class ConflictError extends FencelockError {}

/** A write may or may not have been applied. Read before you write again. */
export class UncertainError extends FencelockError {}

/** No member has answered in time, and nothing was changed. Try again. */
export class UnavailableError extends FencelockError {}

/**
 * The caller has waited 10 seconds for a lock under which it was started: pass the lock on. Or an
 * update's function has started another update, or wants one of its own locks: use its tx.
 */
export class ReentrantError extends FencelockError {}

/** A tick was left out: a later one has started, or it has failed and is not tried again. */
export class SkippedError extends FencelockError {}

/**
 * Nothing was written, and taking the lock again cannot help: the program uses the fence wrongly,
 * or the fence is not installed, or is ahead of the cluster. The message says what to correct.
 */
export class FenceError extends FencelockError {}

/** A request's ID is remembered with another input, and nothing has run. Use a new ID. */
export class IDReusedError extends FencelockError {}

/** The login is wrong or missing, or its user lacks a grant for the lock. */
export class DeniedError extends FencelockError {}

/** TLS is set up wrongly: a file, the CA, the client certificate, or the scheme of an endpoint. */
export class TLSError extends FencelockError {}

/** A number with a unit, such as "500ms", "30s", "1h30m" or "2d". A bare number is refused. */
export type Duration =
  | `${number}${"ms" | "s" | "m" | "h" | "d"}`
  | `${number}${"s" | "m" | "h" | "d"}${string}${"s" | "m" | "h"}`

/** Options that every call takes. When they are given to a client, they become its defaults. */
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
   * once. The cluster always has 5 seconds for its first answer, so in an outage the call can take
   * that much longer. By default, there is no limit.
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

/** ttl, owner and labels apply to the locks, if the update takes them. */
export interface UpdateOptions extends ClaimOptions {
  /** How long to wait for the locks and the cluster, as in WaitOptions. It does not stop work. */
  timeout?: Duration
  /**
   * Ends the update's waits and reads, and rejects with the signal's reason; or with
   * UncertainError, if the commit may have been sent.
   */
  signal?: AbortSignal
}

/** What tells a request from its repeats. All four fields are required. */
export interface UpdateRequest {
  /**
   * Text of 1 to 128 bytes, such as a UUID. Whoever first sends the request chooses it. As in a
   * lock's name, the text of a missing value or an object, such as "undefined", is a TypeError.
   */
  id: string
  /** The lock that the ID belongs to: one of the update's, and the same in every repeat. */
  lock: string
  /**
   * All that the request asks for, in up to 64 KiB. Only a digest is stored. An input that is only
   * an object's default text, such as "[object Object]", is a TypeError.
   */
  input: string | Uint8Array
  /** How long the ID is kept at least, rounded up to seconds. A repeat after that runs again. */
  remember: Duration
}

export interface Outcome {
  /** What work has returned, in this call or an earlier one. It is empty for undefined. */
  result: Buffer
  /** The result is that of an earlier call, and this one has changed nothing. */
  repeat: boolean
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

/**
 * Pass the schedule on which once is called, as cron or every. The tick is the most recent
 * scheduled time; a call that is up to 5 s early counts for the coming one. With tick, the schedule
 * is optional, and only says when the job is overdue. The default timeout is the time between two
 * ticks, or an hour without a schedule.
 */
export interface OnceOptions extends WaitOptions {
  /** A cron expression, such as "30 2 * * mon-fri": five fields, or six with seconds first. */
  cron?: string
  /** The job's period, such as "1h". It must divide the next larger unit, or be 1 or 7 days. */
  every?: Duration
  /**
   * The zone in which the job is scheduled, such as "Europe/Berlin". The default is "UTC". It is
   * required with cron if this host's clock does not show UTC all year, and with a period longer
   * than an hour if the host has daylight saving time.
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
  /**
   * The default login is FENCELOCK_CLIENT_USER with FENCELOCK_CLIENT_PASSWORD. A user without a
   * password must be that of the client's certificate.
   */
  user?: string
  password?: string
  /**
   * The path of a file with a JWT, to log in without a password. The file may be rotated. The
   * default is FENCELOCK_CLIENT_JWT_FILE.
   */
  jwtFile?: string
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
  /** Receives warnings about failed renewals and outages. The default is process.emitWarning. */
  logger?: { warn(message: string): void }
}

export type OnceResult<T> = { ran: true; value: T } | { ran: false; value?: undefined }

/** A cluster. Create one client and share it. It connects on first use. */
export class Client {
  /** Throws TypeError, RangeError or TLSError if an option is unknown or invalid. */
  constructor(options?: ClientOptions)
  update: typeof update
  updateAll: typeof updateAll
  updateOnce: typeof updateOnce
  peek: typeof peek
  peekAll: typeof peekAll
  lock: typeof lock
  lockAll: typeof lockAll
  semaphore: typeof semaphore
  acquire: typeof acquire
  once: typeof once
  locked: typeof locked
  /** Ends all waits, and releases all locks, whose signals are aborted. Exiting does that, too. */
  close(): Promise<void>
  /** Calls close, at the end of a block with `await using`. */
  [Symbol.asyncDispose](): Promise<void>
}

/**
 * Reads and changes the records behind a lock, and returns what work has returned. When work
 * returns, its changes are applied in one commit: all or none. No other update or holder comes in
 * between, and no update is lost.
 *
 * work must be safe to run more than once, so let it touch nothing but tx. It first runs without
 * the lock. If somebody else wants the lock or has written meanwhile, or if nothing was ever written
 * behind it, the call takes the lock. The first read waits for that; after a later conflict, work
 * runs to its end on the records as they were, and then runs again.
 *
 * If work throws, nothing is written, and the call rejects with the same error. Nothing is written
 * either after a failed read or change, or if work has not awaited each of its reads, which is a
 * FenceError, or has returned an iterator, which is a TypeError. An update inside work is a
 * ReentrantError, and so, after 10 seconds, is an update of a lock that the caller holds.
 *
 * After UncertainError, the changes may have been applied. This client's next read behind the lock
 * waits for the decision, and so shows whether they were; another client may read before they are.
 * updateOnce can simply be repeated. After any other error, nothing was written. The errors are
 * those of lock and of Lock.commit, and like lock, the call waits out an outage until its timeout.
 *
 * This function and the next ten use a shared client for FENCELOCK_HTTP.
 */
export function update<T>(
  name: string,
  work: (tx: Tx) => T | PromiseLike<T>,
  options?: UpdateOptions,
): Promise<T>

/**
 * Like update, for the records of 1 to 25 locks. work sees them all at one moment, and its changes
 * are applied together. If one of the locks is wanted, the call takes them all as lockAll does, so
 * set a timeout.
 */
export function updateAll<T>(
  names: readonly string[],
  work: (txs: Txs) => T | PromiseLike<T>,
  options?: UpdateOptions,
): Promise<T>

/**
 * Like updateAll, but a request takes effect once, however often and wherever it is repeated. Its
 * ID, a digest of its input, and work's result of up to 4 KiB are stored in the same commit as the
 * changes. A repeat gets the stored result, and does not run work. The same ID with another input is
 * an IDReusedError. After UncertainError, repeat the call to learn the outcome.
 *
 * Return a decline, such as "not enough money", and do not throw it. A result is stored even if no
 * record changes. An error stores nothing, so another copy of that request may still be applied.
 *
 * The ID is forgotten some time after request.remember, and a repeat after that runs again. There is
 * no default, because IDs take room in the store. A plain etcd cannot expire IDs, and refuses them.
 */
export function updateOnce(
  names: readonly string[],
  request: UpdateRequest,
  work: (txs: Txs) => string | Uint8Array | void | PromiseLike<string | Uint8Array | void>,
  options?: UpdateOptions,
): Promise<Outcome>

/**
 * Reads a record without its lock, so a holder does not delay it, and a read-only user may call it.
 * The result is for display: the record may change at any time, so a write must not depend on it.
 * It rejects with UnavailableError if no member answers for 15 seconds.
 */
export function peek(name: string, key: string): Promise<Buffer | undefined>

/**
 * Like peek, and also only for display, for all records of the locks whose names begin with prefix.
 * They are read page by page as the loop goes on, all at one revision, so they show no half of a
 * commit. If the loop takes so long that the members no longer keep that revision, it rejects with
 * a FencelockError whose status is 410: start again.
 */
export function peekAll(prefix: string): AsyncIterableIterator<LockRecord>

/**
 * Waits for a lock, runs work under it, releases it, and returns what work has returned. If work
 * throws, so does lock. If the lock was lost meanwhile, it rejects with LostError, whose cause is
 * the error of work, if any; an error of this package is passed on as it is.
 *
 * work must await its transactions. One that still runs when work ends does not commit, and lock
 * rejects with FenceError; or with UncertainError, if the commit was already under way. If work
 * returns while a put, delete or commit is under way, the release waits for it. Only that write's
 * own promise reports its failure.
 */
export function lock<T>(
  name: string,
  work: (lock: Lock) => T | PromiseLike<T>,
  options?: ExclusiveOptions,
): Promise<T>
export function lock<T>(
  name: string,
  work: (lock: BaseLock) => T | PromiseLike<T>,
  options: LockOptions,
): Promise<T>

/**
 * Like lock, with several exclusive locks. work gets them in the order of names, each with its own
 * token. locks.commit changes the records of all of them at once, and transaction(db, locks, …)
 * passes all their fences in a database.
 *
 * They are taken one after another, in the order of the names' UTF-8 bytes, so that callers who
 * keep that order cannot deadlock. Each costs a request. If one cannot be taken, the others are
 * released. A repeated name is a TypeError, and no names or more than 100 are a RangeError.
 * Whichever lock is lost, LostError.completed says whether work ran to its end. If a loss is known
 * before work starts, the wait ends, and work does not run.
 *
 * Set a timeout. The call holds the earlier locks while it waits for the next, so one stuck lock
 * also delays those who want the others. And a caller that nests locks in another order can
 * deadlock with it until a timeout ends either wait.
 *
 * timeout and signal cover the whole wait. The other options apply to each lock, and the limits
 * start with work.
 */
export function lockAll<T>(
  names: readonly string[],
  work: (locks: LockSet) => T | PromiseLike<T>,
  options?: WaitOptions,
): Promise<T>

/** Like lock, but up to limit callers run at a time. All of them must pass the same limit. */
export function semaphore<T>(
  name: string,
  limit: number,
  work: (permit: BaseLock) => T | PromiseLike<T>,
  options?: WaitOptions,
): Promise<T>

/** Waits for a lock, and returns it. Release it, or declare it with `await using`. */
export function acquire(
  name: string,
  options?: ExclusiveOptions & { limit?: undefined },
): Promise<Lock & Releasable>
export function acquire(name: string, options: AcquireOptions): Promise<BaseLock & Releasable>

/**
 * Runs work under a lock, unless it has succeeded for this tick, here or in another process.
 * Rejects with SkippedError if the tick is left out, and with UncertainError if its success may not
 * have been recorded.
 *
 * If work returns while it has the lock, it has succeeded, so work that stops early must throw. A
 * run that has reached maxSilence or maxDuration never succeeds.
 */
export function once<T>(
  name: string,
  work: (lock: Lock, tick: Date) => T | PromiseLike<T>,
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
  work: (this: This, lock: BaseLock, ...args: Args) => T | PromiseLike<T>,
  options: LockOptions,
): (this: This, ...args: Args) => Promise<T>

/**
 * The records of one lock within an update, until its function returns. Reads see one moment of the
 * store, and the changes made before them. Await each read; to overlap them, use Promise.all.
 */
export interface Tx {
  /** Reads a record. */
  get(key: string): Promise<Buffer | undefined>
  /** Reads the records whose keys begin with prefix, in the order of the keys' UTF-8 bytes. */
  list(prefix?: string): Promise<Array<{ key: string; value: Buffer }>>
  /** Sets a record when the update commits. The limits of Lock.commit apply to the whole update. */
  put(key: string, value: string | Uint8Array): void
  /** Deletes a record, if it exists, when the update commits. */
  delete(key: string): void
}

export interface Txs {
  /** Returns the Tx of one of the update's locks. Any other name fails it with a TypeError. */
  of(name: string): Tx
}

export interface LockRecord {
  lock: string
  key: string
  value: Buffer
}

/** A lock in any mode, or a permit. Only an exclusive lock has a token. */
export interface BaseLock {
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
   * Releases the lock, and rejects with LostError if the lock was already lost. A transaction or a
   * write that is under way is treated as at the end of the function lock. A read that is under way
   * gets five seconds to end. May be called twice.
   */
  release(): Promise<void>
  /**
   * Calls release at the end of a block with `await using`. After an earlier call of release, it
   * only waits for that. If the block throws and the lock was lost, JavaScript throws a
   * SuppressedError, with the LostError in `error`, and the block's in `suppressed`.
   *
   * A plain `using` also releases the lock, but then throws a TypeError.
   */
  [Symbol.asyncDispose](): Promise<void>
}

/** An exclusive lock. */
export interface Lock extends BaseLock {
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
  /**
   * Changes several records exactly once: all of them, or none. There may be up to 100 changes, or
   * it rejects with RangeError, and their values may add up to 1 MiB. A bad key or value, including
   * undefined, is a TypeError. The other errors are those of put.
   */
  commit(changes: Changes): Promise<void>
  /** Calls the function transaction with this lock. */
  transaction<D extends Database, T>(
    db: D,
    work: (tx: TransactionOf<D>) => T | PromiseLike<T>,
    options?: TransactionOptionsOf<D>,
  ): Promise<T>
}

/**
 * New values by key, as in { balance: "90", old: null }, in a plain object or a Map. null deletes a
 * record, if it exists. A key has 1 to 1,024 bytes.
 */
export type Changes =
  | Readonly<Record<string, string | Uint8Array | null>>
  | ReadonlyMap<string, string | Uint8Array | null>

/** The locks of lockAll, in the order of its names. */
export interface LockSet extends Array<Lock> {
  /**
   * Changes records behind several locks exactly once: all of them, or none. It takes the changes
   * by the name of their lock, as in { a: { balance: "90" }, b: { balance: "110" } }. The limits of
   * Lock.commit apply to all changes together. A name that is not in the set is a TypeError, and a
   * set of more than 25 locks is a RangeError.
   *
   * Every lock of the set must still be held, even one without changes, or it rejects with
   * StaleError, which names that lock. After UncertainError, the commit may have been applied. The
   * next read or write behind any of the locks first settles that, so reads never see half of it.
   */
  commit(changes: Readonly<Record<string, Changes>> | ReadonlyMap<string, Changes>): Promise<void>
  /** Disposes of each lock as Releasable does, without waiting for the function of lockAll to end. */
  [Symbol.asyncDispose](): Promise<void>
}

/** The name and token of an exclusive lock that is held elsewhere. */
export class Sequencer {
  /** Parses a Fencing-Token header. Throws FenceError unless it is of the lock with this name. */
  static parse(text: string | string[] | null | undefined, options: { name: string }): Sequencer
  constructor(name: string, token: string | bigint)
  readonly name: string
  readonly token: string
  /** Calls the function transaction with this sequencer. */
  transaction: Lock["transaction"]
  /** Returns the text, such as "accounts/42#1234". */
  toString(): string
}

export type Guard = Lock | Sequencer

/**
 * Begins a transaction with the library's own call, passes the fence of each lock, calls work with
 * the library's handle, commits, and returns what work has returned. work runs at most once. It
 * must read and write through the handle, must not keep it, and must not commit.
 *
 * When work ends, the call waits for the statements that are under way, and refuses later ones. It
 * fails if work has rolled back through the handle. Prisma's option timeout counts from the start of
 * work, and ends in a FenceError with the code P2028.
 *
 * If work throws, the call rolls back, passes the fence again so that what work has read stays
 * true, and rejects with the same error. If an older holder has got in between, it rejects with
 * StaleError instead. That pass waits three seconds for a busy fence, and five seconds in all. The
 * pass before work waits for a minute, and then the call rejects with ConflictError.
 *
 * A holder that has been overtaken or evicted gets StaleError, as does one whose lock is lost.
 * After any error but UncertainError, the transaction has not committed. A call inside another one
 * of the same lock and database rejects with FenceError after 10 seconds.
 *
 * If the fence is in another schema of PostgreSQL than "fencelock", set FENCELOCK_SQL_SCHEMA.
 */
export function transaction<D extends Database, T>(
  db: D,
  locks: Guard | readonly Guard[],
  work: (tx: TransactionOf<D>) => T | PromiseLike<T>,
  options?: TransactionOptionsOf<D>,
): Promise<T>

/** A pool or an ORM over PostgreSQL, MariaDB or MySQL; never one connection, or a transaction. */
export type Database =
  | { totalCount: number } // pg
  | { unsafe: Function; reserve: Function } // postgres
  | { getConnection: Function } // mysql2
  | { $transaction: Function; $connect: Function } // Prisma
  | { selectDistinct: Function; transaction: Function } // Drizzle
  | { getRepository: Function } // TypeORM
  | { transactionProvider: Function } // Knex
  | { selectFrom: Function } // Kysely
  | { getQueryInterface: Function } // Sequelize

/** The library's own handle of a transaction. For a pool of mysql2, it is one with promises. */
export type TransactionOf<D> = Signature<D>[0]

/** The library's own options of a transaction. */
export type TransactionOptionsOf<D> = Signature<D>[1]

/** The options for pg, mysql2 and Kysely. The default level is that of the connection. */
export interface IsolationOptions {
  isolationLevel?: "read committed" | "repeatable read" | "serializable"
}

// The handle and the options, read from the types of db, so that no library has to be imported.
// Where a method has overloads, a pattern is matched with the last ones.
// prettier-ignore
type Signature<D> =
  // Prisma
  D extends { $transaction(work: (tx: infer Tx) => any, options?: infer Options): any }
    ? [Tx, Options]
  // postgres
  : D extends { unsafe: Function; begin(options: string, work: (tx: infer Tx) => any): any }
    ? [Tx, string]
  // Kysely
  : D extends { selectFrom: Function; transaction(): { execute(work: (tx: infer Tx) => any): any } }
    ? [Tx, IsolationOptions]
  // Sequelize
  : D extends { getQueryInterface: Function; transaction(options?: infer Options): Promise<infer Tx> }
    ? [Tx, Options]
  // TypeORM
  : D extends { getRepository: Function; transaction(level: infer Level, work: (tx: infer Tx) => any): any }
    ? [Tx, Level]
  // Drizzle and Knex
  : D extends { transaction(work: (tx: infer Tx) => any, options?: infer Options): any }
    ? [Tx, Options]
  // pg
  : D extends { totalCount: number; connect: { (): Promise<infer Tx>; (callback: any): void } }
    ? [Tx, IsolationOptions]
  // mysql2, with callbacks and with promises
  : D extends { promise(): { getConnection(): Promise<infer Tx> } }
    ? [Tx, IsolationOptions]
  : D extends { getConnection(): Promise<infer Tx> }
    ? [Tx, IsolationOptions]
  : never

// Without this, a declaration file exports everything, even Signature.
export {}
