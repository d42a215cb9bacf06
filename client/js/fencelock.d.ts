/** A request was refused. Subclasses mark the cases that a program can handle. */
export class FencelockError extends Error {}
/** The lock did not become free before the timeout. */
export class LockedError extends FencelockError {}
/** The lock is no longer held. Take it again, and start from a fresh read. */
export class LostError extends FencelockError {}
/** No member answered, or another service has written too. Read before you write again. */
export class UncertainError extends FencelockError {}

export type Options = {
  /** Seconds to wait for the lock. By default, there is no limit. */
  timeout?: number
  /** Seconds until the lock expires if this process dies, from 1 to 60. The default is 15. */
  ttl?: number
  /** Identifies the holder to operators. The default is host:pid. */
  owner?: string
}

/** Runs work under a lock, and returns its result. Rejects with LostError if the lock was lost in the meantime. */
export function lock<T>(name: string, work: (lock: Lock) => T | Promise<T>, options?: Options): Promise<T>

/** A cluster. endpoints are its members' URLs, separated by commas. The default is FENCELOCK_HTTP. */
export class Client {
  constructor(options?: { endpoints?: string; user?: string; password?: string })
  lock: typeof lock
}

export interface Lock {
  readonly name: string
  /** The lock's name and token. */
  readonly sequencer: string
  /** The headers for one request to a fenced service. Each use gives a new request name. */
  readonly headers: { "Fencing-Token": string; "Fencing-Request": string }
  /** Aborted when the lock is lost. */
  readonly signal: AbortSignal
  /** Throws LostError if the lock is known to be lost, or may have expired. */
  check(): void
  /** Reads a record behind the lock's fence. */
  get(key: string): Promise<Buffer | undefined>
  /** Writes a record behind the lock's fence, or deletes it if value is null. */
  put(key: string, value: string | Uint8Array | null): Promise<void>
  /** Calls the function transaction with this lock and its sequencer. */
  transaction<T>(dialect: Dialect, connection: Connection, work: () => T | Promise<T>): Promise<T>
}

export type Dialect = "mysql" | "postgresql" | "sqlite"
/** One connection, not a pool, without an open transaction: a Client of pg, a connection of mysql2/promise,
 * or your own wrapper of one connection, which must set singleConnection. */
export type Connection = { query(sql: string): any; singleConnection?: true; totalCount?: never; getConnection?: never }

/** Runs work in a transaction behind the fence of the lock named guard. A service that receives a Fencing-Token header
 * passes that as sequencer. Rejects with LostError if a newer holder has used the fence, and with FencelockError if
 * the connection may be a pool, has an open transaction, or is used by another call. */
export function transaction<T>(dialect: Dialect, connection: Connection, guard: string, sequencer: string, work: () => T | Promise<T>): Promise<T>
