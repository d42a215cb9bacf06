import assert from "node:assert/strict"
import { rmSync, writeFileSync } from "node:fs"
import https from "node:https"
import { join } from "node:path"
import { it } from "node:test"
import { RenewingAgent } from "../node_modules/fencelock/lib/tls.js"
import { temporaryDirectory } from "./support.js"

it("connections share a TLS context until there are new and complete files", (t) => {
  t.mock.method(https.Agent.prototype, "createConnection", (options) => options.secureContext)
  const ca = join(temporaryDirectory(t), "ca.pem")
  const agent = new RenewingAgent({}, { ca: Buffer.from("first") }, { ca })
  let context = agent.createConnection({})
  assert(context, "got no context while the file is missing, want that of its first content")

  for (const content of ["second", "first"]) {
    const previous = context
    writeFileSync(ca, content)
    context = agent.createConnection({})
    assert.notEqual(context, previous)
    assert.equal(agent.createConnection({}), context)

    rmSync(ca)
    assert.equal(agent.createConnection({}), context)

    writeFileSync(ca, "")
    assert.equal(agent.createConnection({}), context)
  }
})
