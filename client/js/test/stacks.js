// The libraries. Each is set up by its recipe in the guide, which exports db and withdraw.

import assert from "node:assert/strict"
import { join } from "node:path"
import pg from "pg"
import { startNAT } from "./databases.js"
import { file } from "./guide.js"
import { defer, project } from "./support.js"

// What the scenarios need besides the recipe:
//
//   send(tx, sql, db)  sends a statement through a handle, or through outside(db)
//   outside(db)        what a program passes as the handle if it has no transaction
//   own(db, work)      runs work with something that is inside a transaction, and its options
//   nest(tx, work, db) runs work in a nested transaction, if the library has those
//   serializable       the options for that isolation level
const defaults = {
  send: (tx, sql) => tx.query(sql),
  outside: (db) => db,
  own: (db, work) => db.transaction((tx) => work(tx)),
  nest: (tx, work) => tx.transaction(work),
  serializable: { isolationLevel: "serializable" },
  close: (db) => db.end(),
}

const borrowing = (method) => async (db, work) => {
  const connection = await db[method]()
  await work(connection).finally(() => connection.release())
}

const libraries = {
  pg: { own: borrowing("connect"), nest: null },
  postgres: {
    send: (tx, sql) => tx.unsafe(sql),
    own: (db, work) => db.begin((tx) => work(tx)),
    nest: (tx, work) => tx.savepoint(work),
    serializable: "isolation level serializable",
  },
  mysql2: { own: borrowing("getConnection"), nest: null },
  Prisma: {
    send: (tx, sql) => tx.$queryRawUnsafe(sql),
    own: (db, work) => db.$transaction((tx) => work(tx)),
    nest: (tx, work) => tx.$transaction(work),
    serializable: { isolationLevel: "Serializable" },
    close: (db) => db.$disconnect(),
  },
  Drizzle: { send: (tx, sql) => tx.execute(sql), close: (db) => db.$client.end() },
  TypeORM: {
    outside: (db) => db.manager,
    serializable: "SERIALIZABLE",
    close: (db) => db.destroy(),
  },
  Knex: { send: (tx, sql) => tx.raw(sql), close: (db) => db.destroy() },
  Kysely: {
    send: async (tx, text) => (await import("kysely")).sql.raw(text).execute(tx),
    own: (db, work) => db.transaction().execute((tx) => work(tx)),
    nest: null,
    close: (db) => db.destroy(),
  },
  Sequelize: {
    send: (transaction, sql, db) => db.query(sql, { transaction }),
    outside: () => undefined,
    own: (db, work) => db.transaction((transaction) => work(db, { transaction })),
    nest: (transaction, work, db) => db.transaction({ transaction }, work),
    serializable: { isolationLevel: "SERIALIZABLE" },
    close: (db) => db.close(),
  },
}

const DRIZZLE_LISTENER = /db\.\$client\.on.*/g

/** The stacks under test. Their edits adapt a library's recipe to another driver. */
export const stacks = [
  { title: "pg", library: "pg" },
  { title: "postgres", library: "postgres" },
  { title: "Prisma", library: "Prisma" },
  { title: "Drizzle", library: "Drizzle" },
  { title: "TypeORM", library: "TypeORM" },
  { title: "Knex", library: "Knex" },
  { title: "Kysely", library: "Kysely" },
  { title: "Sequelize", library: "Sequelize" },
  {
    title: "Drizzle over postgres",
    library: "Drizzle",
    edits: [
      ["node-postgres", "postgres-js"],
      [DRIZZLE_LISTENER, ""],
    ],
  },
  { title: "mysql2", library: "mysql2", dialect: "mysql" },
  {
    title: "Drizzle over mysql2",
    library: "Drizzle",
    dialect: "mysql",
    edits: [
      ["node-postgres", "mysql2"],
      ["pg-core", "mysql-core"],
      ["pgTable", "mysqlTable"],
      ["integer", "int"],
      [DRIZZLE_LISTENER, ""],
    ],
  },
  {
    title: "TypeORM over mysql2",
    library: "TypeORM",
    dialect: "mysql",
    edits: [['"postgres"', '"mariadb"']],
  },
  { title: "Knex over mysql2", library: "Knex", dialect: "mysql", edits: [['"pg"', '"mysql2"']] },
  {
    title: "Kysely over mysql2",
    library: "Kysely",
    dialect: "mysql",
    edits: [
      ["PostgresDialect", "MysqlDialect"],
      ['pg from "pg"', 'mysql from "mysql2"'],
      [/new pg\.Pool.*(\npool\.on.*)+/g, "mysql.createPool(process.env.DATABASE_URL)"],
    ],
  },
  { title: "Sequelize over mysql2", library: "Sequelize", dialect: "mysql" },
].map((stack) => ({ dialect: "postgresql", ...defaults, ...libraries[stack.library], ...stack }))

export const stackOf = (title) => stacks.find((stack) => stack.title === title)

function recipeOf({ library, edits = [] }, url) {
  let recipe = file("db.mjs", `${library} `)
  for (const [old, replacement] of [...edits, ["process.env.DATABASE_URL", `"${url}"`]]) {
    const edited = recipe.replaceAll(old, replacement)
    assert.notEqual(edited, recipe, `the recipe for ${library} has no ${old}`)
    recipe = edited
  }
  return recipe
}

/**
 * Imports the libraries of all recipes. On a busy machine, that blocks the event loop for seconds.
 * So a file whose tests run side by side calls this before any of them connects.
 */
export async function importLibraries() {
  const source = stacks.map((stack) => recipeOf(stack, "")).join("") + file("app.mjs")
  for (const [, name] of source.matchAll(/ from "([^.].*)"/g)) await import(name)
}

/** Connects a stack to a database, and returns the exports of its recipe and of the Express app. */
export async function load(t, stack, url) {
  const directory = project(t, { "db.mjs": recipeOf(stack, url), "app.mjs": file("app.mjs") })
  const { db, withdraw } = await import(join(directory, "db.mjs"))
  defer(t, () => stack.close(db))
  const { app } = await import(join(directory, "app.mjs"))
  return { db, withdraw, app }
}

/**
 * Connects every stack of a dialect to a database, each through a proxy of its own. They take turns:
 * a handshake needs several rounds of the event loop, and on a busy machine it would outlast the
 * driver's timeout if other libraries were setting themselves up in those rounds.
 */
export async function connectAll(t, dialect, url) {
  const connected = []
  for (const stack of stacks.filter((stack) => stack.dialect === dialect)) {
    const link = await startNAT(t, url)
    const { db, withdraw } = await load(t, stack, link.url)
    await stack.send(stack.outside(db), "SELECT 1", db)
    connected.push({ stack, link, db, withdraw })
  }
  return connected
}

/**
 * Returns a statement that sets pg's query_timeout on its connection, until the next transaction
 * begins. As a setting of the pool, a short timeout would also hit BEGIN on a busy machine, and
 * Drizzle never returns such a connection. Call this once in a process.
 */
export function queryTimeoutSwitch(timeout) {
  const statement = "SELECT 1 AS query_timeout"
  const { query } = pg.Client.prototype

  pg.Client.prototype.query = function (config, ...rest) {
    const text = config.text ?? config
    if (/^(begin|start transaction)/i.test(text)) this.connectionParameters.query_timeout = 0
    const result = query.call(this, config, ...rest)
    if (text === statement) this.connectionParameters.query_timeout = timeout
    return result
  }
  return statement
}
