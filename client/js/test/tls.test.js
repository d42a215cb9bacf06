import assert from "node:assert/strict"
import { rmSync, writeFileSync } from "node:fs"
import https from "node:https"
import { join } from "node:path"
import { it } from "node:test"
import { RenewingAgent } from "../node_modules/fencelock/lib/tls.js"
import { temporaryDirectory } from "./support.js"

it("each connection uses the last TLS files that were complete", (t) => {
  t.mock.method(https.Agent.prototype, "createConnection", (options) => String(options.ca))
  const ca = join(temporaryDirectory(t), "ca.pem")
  const agent = new RenewingAgent({}, { ca: "first" }, { ca })

  for (const content of ["second", "third"]) {
    writeFileSync(ca, content)
    assert.equal(agent.createConnection({}), content)

    rmSync(ca)
    assert.equal(agent.createConnection({}), content)

    writeFileSync(ca, "")
    assert.equal(agent.createConnection({}), content)
  }
})
