// Runs one command per input line and answers with one line. Without a driver, it
// reaches its databases through the test, with lines that begin with "query".

import { rejects } from "node:assert"
import { createInterface } from "node:readline"
import { lock as take, transaction } from "../../../../client/js/fencelock.js"

const lines = createInterface({ input: process.stdin })[Symbol.asyncIterator]()
let hold, release, released

const commands = {
  lock: (name, ttl, timeout) => new Promise((resolve, reject) => {
    const done = take(name, (l) => {
      hold = l
      released = done
      resolve(l.sequencer)
      return new Promise((end) => { release = end })
    }, { ttl: Number(ttl), timeout: Number(timeout) })
    done.catch(reject)
  }),
  unlock: () => { release(); return released },
  headers: () => `${hold.headers["Fencing-Token"]} ${hold.headers["Fencing-Request"]}`,
  get: async (key) => String(await hold.get(key)),
  put: (key, value) => hold.put(key, value),
  transact: async (dialect, driver, address, sequencer, ...statements) => {
    const db = driver === "pg" ? await connect(address) : { query, singleConnection: true, end() {} }
    await transaction(dialect, db, "accounts/42", sequencer, async () => {
      for (const statement of statements.join(" ").split(";")) {
        if (statement === "stall") await new Promise(() => console.log("stalled"))
        else if (statement === "overlap") await rejects(transaction(dialect, db, "accounts/42", "accounts/42#1", () => {}), /pool/)
        else await db.query(statement)
      }
    }).finally(() => db.end())
  },
}

async function connect(address) {
  const { default: pg } = await import(process.env.NODE_PATH + "/pg/lib/index.js")
  const db = new pg.Client(address).on("error", () => {})
  await db.connect()
  return db
}

async function query(sql) {
  console.log("query", JSON.stringify(sql))
  const { rows, error, cause } = JSON.parse((await lines.next()).value)
  if (error) throw Object.assign(new Error(error), { code: cause.Code, errno: cause.Number })
  return rows
}

for (let line; !(line = await lines.next()).done;) {
  const [command, ...args] = line.value.split(" ")
  try {
    console.log("ok", await commands[command](...args))
  } catch (error) {
    console.log(error.name, error.message.replaceAll("\n", " "))
  }
}
