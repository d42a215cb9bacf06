// OpenTelemetry replaces methods of pg for the whole process, so this test has a file of its own.

import assert from "node:assert/strict"
import { createRequire } from "node:module"
import { it } from "node:test"
import { context } from "@opentelemetry/api"
import { AsyncLocalStorageContextManager } from "@opentelemetry/context-async-hooks"
import { PgInstrumentation } from "@opentelemetry/instrumentation-pg"
import * as tracing from "@opentelemetry/sdk-trace"

it(
  "passes the scenarios under OpenTelemetry's instrumentation",
  { timeout: 300_000 },
  async (t) => {
    const exporter = new tracing.InMemorySpanExporter()
    const spanProcessors = [new tracing.SimpleSpanProcessor({ exporter })]
    const provider = new tracing.TracerProvider({ spanProcessors })
    context.setGlobalContextManager(new AsyncLocalStorageContextManager().enable())
    new PgInstrumentation().setTracerProvider(provider)
    createRequire(import.meta.url)("pg") // the instrumentation sees require, but not import

    const { database } = await import("./databases.js")
    const { runScenarios } = await import("./scenarios.js")
    const { stackOf } = await import("./stacks.js")
    const shared = await database(t, "postgresql")
    await runScenarios(t, stackOf("pg"), shared)

    const account = await shared.account()
    const parent = await provider.getTracer("test").startActiveSpan("withdraw", async (span) => {
      await account.holder(1).transaction(shared.pool(t), (tx) => tx.query(account.set(90)))
      return span.spanContext().spanId
    })

    await provider.forceFlush()
    const statements = exporter
      .getFinishedSpans()
      .filter((span) => span.parentSpanContext?.spanId === parent)
      .map(({ attributes }) => attributes["db.query.text"])
    assert.match(statements.join("\n"), /BEGIN[^]*advance.*\nUPDATE accounts.*\n.*check.*\nCOMMIT/)
  },
)
