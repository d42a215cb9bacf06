import assert from "node:assert/strict"
import { readFileSync } from "node:fs"
import { describe, it } from "node:test"
import { schedule } from "../node_modules/fencelock/lib/ticks.js"
import { connect, root, unique } from "./support.js"

// Each test file has a process of its own, so these tests may change its zone.
describe("ticks", () => {
  it("agree with the table that the tests of all languages read", (t) => {
    process.env.TZ = "Asia/Kolkata"
    const table = readFileSync(new URL("../../internal/engine/job/testdata/ticks.json", root), "utf8")
    for (const { now, every, zone, tick } of JSON.parse(table)) {
      const clock = t.mock.method(Date, "now", () => Date.parse(now))
      const got = schedule({ every: `${every}s`, zone: zone || undefined }).tick
      clock.mock.restore()
      assert.equal(got, tick, `every ${every} s in "${zone}" at ${now}: got ${got}, want ${tick}`)
    }
  })

  it("need a zone on a host that has summer time", async (t) => {
    process.env.TZ = "Europe/Berlin"
    const client = connect(t)
    await assert.rejects(client.once(unique(), assert.fail, { every: "2h" }), /name the zone/)
    for (const [every, zone] of [["1h"], ["2h", "UTC"], ["24h", "Europe/Berlin"]]) {
      assert.equal((await client.once(unique(), () => {}, { every, zone })).ran, true)
    }
  })

  it("refuse periods and zones that cannot apply", async (t) => {
    const client = connect(t)
    for (const [options, message] of [
      [{ every: "8785h" }, /366 days/],
      [{ every: "168h", zone: "GMT" }, /does not divide a day/],
      [{ every: "60s", zone: "Europe/Atlantis" }, /unknown zone/],
      [{ every: "60s", zone: "" }, /unknown zone/],
      [{ every: "168h", zone: "Europe/Berlin" }, /does not divide a day/],
      [{ tick: new Date(0), zone: "UTC" }, /needs a period/],
    ]) {
      await assert.rejects(client.once(unique(), assert.fail, options), message)
    }
  })
})
