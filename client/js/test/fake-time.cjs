// A user's test that fakes time. runners.test.js copies it into a project for each tool.

const assert = require("node:assert/strict")

const HOUR = 3_600_000

/**
 * Uses locks while time is faked. advance moves the fake clock. The lock named gate is held until
 * the proxy has seen a renewal.
 */
module.exports = async function useLocks({ Client, FencelockError }, advance, { gate, proxy }) {
  const client = new Client({ ttl: "60s" })

  const skipAnHour = async (l) => {
    await advance(HOUR)
    await l.put("key", new TextEncoder().encode("value"))
  }
  await client.lock(`${gate}/skip`, skipAnHour, { maxDuration: "10m" })

  // As in many tests, this date was not made by the class that is now called Date.
  const tick = structuredClone(new Date("2020-01-01"))
  assert((await client.once(`${gate}/job`, () => advance(HOUR), { tick })).ran)

  await assert.rejects(client.lock(gate, assert.fail, { timeout: "100ms" }), FencelockError)

  // The proxy loses the first answer, so this session takes a retry.
  const later = new Client({ endpoints: proxy })
  await later.lock(`${gate}/later`, () => client.lock(gate, () => {}))
}
