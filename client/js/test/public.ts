// The real types of the libraries. package.test.js has TypeScript check this; nothing runs it.
//
// Each function shows that the handle and the options are inferred, and uses every name of its
// library that the client uses. TypeScript refuses a name that is private or undeclared.

import type { PrismaClient, Prisma } from "@prisma/client"
import type { DriverAdapterError } from "@prisma/driver-adapter-utils"
import type { MySql2Database } from "drizzle-orm/mysql2"
import type { drizzle } from "drizzle-orm/node-postgres"
import type { Knex } from "knex"
import type { CompiledQuery, Kysely, RawNode, Transaction as KyselyTransaction } from "kysely"
import type mysqlCallbacks from "mysql2"
import type mysql from "mysql2/promise"
import type pg from "pg"
import type postgres from "postgres"
import { type DatabaseError, type Sequelize, Transaction } from "sequelize"
import type { DataSource, EntityManager, QueryFailedError } from "typeorm"
import type { Lock, TransactionOf } from "fencelock"

declare const lock: Lock

// Unlike an assignment, this is not satisfied by any or never.
type Equal<A, B> =
  (<T>() => T extends A ? 1 : 2) extends <T>() => T extends B ? 1 : 2 ? true : false
type HasHandle<D, Tx> = Equal<TransactionOf<D>, Tx>

export async function withPg(db: pg.Pool, connection: pg.PoolClient, single: pg.Client) {
  true satisfies HasHandle<pg.Pool, pg.PoolClient>
  await lock.transaction(db, (tx) => tx.query(""), { isolationLevel: "serializable" })
  // @ts-expect-error: no such level
  await lock.transaction(db, () => {}, { isolationLevel: "strict" })
  // @ts-expect-error: not a pool
  await lock.transaction(single, () => {})
  return [db.totalCount, db.connect, connection.on, connection.off, connection.release]
}

export async function withPostgres(db: postgres.Sql, reserved: postgres.ReservedSql) {
  true satisfies HasHandle<postgres.Sql, postgres.TransactionSql>
  await lock.transaction(db, (tx) => tx.unsafe(""), "isolation level serializable")
  await lock.transaction(db, (tx) => [tx.savepoint, tx.begin, tx.rollback])
  // @ts-expect-error: the options are a string
  await lock.transaction(db, () => {}, {})
  return [db.begin, db.reserve, db.identifier, reserved.release]
}

export async function withMysql2(db: mysql.Pool, other: mysqlCallbacks.Pool, e: mysql.QueryError) {
  true satisfies HasHandle<mysql.Pool, mysql.PoolConnection>
  true satisfies HasHandle<mysqlCallbacks.Pool, mysql.PoolConnection>
  await lock.transaction(db, (tx) => [tx.destroy], { isolationLevel: "read committed" })
  return [db.getConnection, db.execute, other.promise, e.sqlState, e.code]
}

export async function withPrisma(db: PrismaClient, error: Prisma.PrismaClientKnownRequestError) {
  true satisfies HasHandle<PrismaClient, Parameters<Parameters<typeof db.$transaction>[0]>[0]>
  const account = await lock.transaction(db, (tx) => tx.account.findFirstOrThrow(), { timeout: 1 })
  account.balance satisfies number
  const options: Parameters<typeof db.$transaction>[1] = {}
  void options.timeout
  await lock.transaction(db.$extends({}), (tx) => tx.account.count())
  // @ts-expect-error: no such model
  await lock.transaction(db, (tx) => tx.orders)
  // @ts-expect-error: Prisma spells it otherwise
  await lock.transaction(db, () => {}, { isolationLevel: "serializable" })
  await lock.transaction(db, (tx) => [tx.$transaction, tx.account.findMany().then])
  return [db.$connect, db.$queryRawUnsafe, error.code, error.message, error.cause]
}

export const withPrismaAdapter = (error: DriverAdapterError) => error.cause.originalCode

export async function withDrizzle(db: ReturnType<typeof drizzle>, other: MySql2Database) {
  true satisfies HasHandle<typeof db, Parameters<Parameters<typeof db.transaction>[0]>[0]>
  await lock.transaction(db, (tx) => [tx.query, tx.transaction], { deferrable: true })
  await lock.transaction(other, (tx) => tx.execute(""), { isolationLevel: "serializable" })
  // @ts-expect-error: only PostgreSQL has it
  await lock.transaction(other, () => {}, { deferrable: true })
  return [db.selectDistinct, db.$client]
}

export async function withTypeORM(db: DataSource, error: QueryFailedError) {
  true satisfies HasHandle<DataSource, EntityManager>
  await lock.transaction(db, (tx) => [tx.queryRunner], "SERIALIZABLE")
  // @ts-expect-error: no such level
  await lock.transaction(db, () => {}, "STRICT")
  const runner = db.createQueryRunner()
  void [runner.startTransaction, runner.commitTransaction, runner.rollbackTransaction]
  void [runner.isTransactionActive, runner.manager, runner.broadcaster.broadcast, runner.release]
  void runner.dataSource.subscribers.map((subscriber) => subscriber.beforeTransactionCommit)
  const hooks = db.subscribers.map((subscriber) => subscriber.afterTransactionCommit)
  return [db.getRepository, db.manager.dataSource, db.manager.connection, hooks, error.driverError]
}

export async function withKnex(db: Knex, options: Knex.TransactionConfig) {
  true satisfies HasHandle<Knex, Knex.Transaction>
  await lock.transaction(db, (tx) => tx.raw(""), { isolationLevel: "serializable" })
  // @ts-expect-error: no such option
  await lock.transaction(db, () => {}, { timeout: 1 })
  await lock.transaction(db, (tx) => [tx.isCompleted, tx.commit, tx.rollback, tx.raw("").options])
  return [db.transactionProvider, db.isTransaction, options.connection]
}

export async function withKysely(db: Kysely<{ accounts: { id: number } }>) {
  true satisfies HasHandle<typeof db, KyselyTransaction<{ accounts: { id: number } }>>
  const query: RawNode = { kind: "RawNode", sqlFragments: [""], parameters: [] }
  const compiled: CompiledQuery = { sql: "", parameters: [], query, queryId: { queryId: "" } }
  await lock.transaction(db, (tx) => tx.executeQuery(compiled), { isolationLevel: "serializable" })
  await lock.transaction(db, (tx) => [tx.withPlugin, tx.withoutPlugins, tx.withSchema])
  await lock.transaction(db, (tx) => [tx.$extendTables, tx.$omitTables, tx.$pickTables])
  return [db.selectFrom, db.isTransaction, db.transaction().setIsolationLevel]
}

export async function withSequelize(db: Sequelize, error: DatabaseError) {
  true satisfies HasHandle<Sequelize, Transaction>
  const isolationLevel = Transaction.ISOLATION_LEVELS.SERIALIZABLE
  await lock.transaction(db, (transaction) => db.query("", { transaction }), { isolationLevel })
  // @ts-expect-error: no such option
  await lock.transaction(db, () => {}, { timeout: 1 })
  await lock.transaction(db, (tx) => [tx.afterCommit, db.query("", { type: "RAW" })])
  db.addHook("beforeQuery", "", (options) => void options.transaction)
  return [db.getQueryInterface, db.removeHook, error.original]
}
