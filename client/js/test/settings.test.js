import assert from "node:assert/strict"
import { cpSync, readFileSync, rmSync, writeFileSync } from "node:fs"
import { dirname, join } from "node:path"
import { describe, it } from "node:test"
import { rootCertificates } from "node:tls"
import { inspect } from "node:util"
import { Client, DeniedError, TLSError } from "fencelock"
import {
  members,
  newClient,
  startCluster,
  startProgram,
  temporaryDirectory,
  unique,
} from "./support.js"

const everything = (value) => inspect(value, { depth: Infinity, showHidden: true, getters: true })
const hidesPassword = (error) => !/hunter2|aHVudGVy|h1bnRlcj|odW50ZXIy/.test(everything(error))

// Calls a synchronous function with other values in the variables FENCELOCK_*.
function withVariables(variables, call) {
  const { env } = process
  process.env = { ...env }
  for (const [name, value] of Object.entries(variables)) process.env[`FENCELOCK_${name}`] = value

  try {
    return call()
  } finally {
    process.env = env
  }
}

describe("settings", { concurrency: 4 }, () => {
  it("are refused at once if they are wrong, without showing a password", () => {
    for (const options of [
      "http://ann:hunter2@a:1",
      { endpoints: "" },
      { endpoints: [] },
      { endpoints: "a:1,,b:1" },
      { endpoints: "http://a:1/ http://b:1/" },
      { endpoints: "http://a:1/;http://b:1/" },
      { endpoints: "ftp://ann:hunter2@a:1" },
      { endpoints: "http://ann:hunter2@a:port" },
      { endpoints: "http://ann:12/hunter2@a:1" },
      { endpoints: "http://ann:12#hunter2@a:1" },
      { endpoints: "http://ann:12,hunter2@a:1" },
      { endpoints: "http://ann:hunter2%@a:1" },
      { endpoints: "http://ann:hunter2@a:1", user: "ann", password: "other" },
      { endpoints: "http://a:1", tls: {} },
      { endpoint: "http://ann:hunter2@a:1" },
      { password: "hunter2" },
      { user: "ann" },
      { jwtFile: "hunter2.b.c" },
      { jwtFile: "/dev/null" },
      { logger: console.log },
      { ttl: 15_000 },
    ]) {
      const refused = (error) => /^(Type|Range)Error/.test(error) && hidesPassword(error)
      assert.throws(() => new Client(options), refused, inspect(options))
    }
  })

  it("send a login to another host only with TLS or after http://", (t) => {
    const jwtFile = join(temporaryDirectory(t), "jwt")
    writeFileSync(jwtFile, "a.b.c")
    const refused = (error) => /unencrypted.*http:/.test(error.message) && hidesPassword(error)

    for (const create of [
      (endpoints) => new Client({ endpoints, user: "ann", password: "hunter2" }),
      (endpoints) => new Client({ endpoints: `ann:hunter2@127.0.0.1:1,${endpoints}` }),
      (endpoints) => new Client({ endpoints, jwtFile }),
      (endpoints) =>
        withVariables({ CLIENT_USER: "a", CLIENT_PASSWORD: "b" }, () => new Client({ endpoints })),
    ]) {
      create("127.0.0.2:1,LOCALHOST:1,[::1]:1,0.0.0.0:1,http://a.example:1,https://b.example:1")
      for (const far of ["a.example:1", "https://a:1,192.0.2.1:1", "127.0.0.1.example:1"]) {
        assert.throws(() => create(far), refused, far)
      }
    }
    new Client({ endpoints: "a.example:1" })
    new Client({ endpoints: "a.example:1", jwtFile, tls: {} })
  })

  it("are refused if the environment has only a part of them", () => {
    for (const [variables, advice] of [
      [{ CLIENT_PASSWORD: "hunter2" }, /set FENCELOCK_CLIENT_USER/],
      [{ CLIENT_JWT_FILE: "hunter2.b.c" }, /must name a file with a JWT/],
      [{ CLIENT_JWT_FILE: "a", CLIENT_USER: "ann", CLIENT_PASSWORD: "hunter2" }, /remove one/],
      [{ CLIENT_USER: "ann" }, /set FENCELOCK_CLIENT_PASSWORD/],
      [{ CLIENT_USER: "ann:hunter2" }, /put it in FENCELOCK_CLIENT_PASSWORD/],
      [{ HTTP: "", CLIENT_ENDPOINTS: "ann:hunter2@a:1" }, /set FENCELOCK_HTTP/],
      [{ HTTP: "", CLIENT_ENDPOINTS: "", CONFIG: "a" }, /set FENCELOCK_HTTP/],
    ]) {
      const refused = (error) =>
        error instanceof TypeError && advice.test(error.message) && hidesPassword(error)
      withVariables(variables, () => {
        assert.throws(() => new Client(), refused)
        assert.doesNotThrow(() => new Client({ endpoints: "http://ann:secret@a:1" }))
      })
    }

    assert.doesNotThrow(() => withVariables({ HTTP: "", CLIENT_ENDPOINTS: "" }, () => new Client()))
  })

  it("name the cure for a file in UTF-16, and accept one with UTF-8's mark", (t) => {
    const directory = temporaryDirectory(t)
    const file = join(directory, "ca.pem")
    const make = (variables) => withVariables({ HTTP: "a:1", ...variables }, () => newClient(t))
    const jwt = { HTTP: members[0], CLIENT_JWT_FILE: file }

    writeFileSync(file, "\ufeffa.b.c\r\n", "utf16le")
    assert.throws(() => make(jwt), /FENCELOCK_CLIENT_JWT_FILE .* in UTF-8/)
    assert.throws(() => make({ CLIENT_CACERT: file }), /FENCELOCK_CLIENT_CACERT .* in UTF-8/)
    assert.throws(() => make({ TLS_DIR: directory }), /FENCELOCK_TLS_DIR: .*ca.pem .* in UTF-8/)

    writeFileSync(file, "\ufeffa.b.c\r\n")
    make(jwt)
  })

  it("accept a comment in Latin-1, but no certificate that was appended in UTF-16", (t) => {
    const file = join(temporaryDirectory(t), "ca.pem")
    const make = () => withVariables({ HTTP: "a:1", CLIENT_CACERT: file }, () => newClient(t))

    writeFileSync(file, `# Müller\n${rootCertificates[0]}\n`, "latin1")
    make()

    writeFileSync(file, `${rootCertificates[0]}\n`)
    writeFileSync(file, rootCertificates[1], { encoding: "utf16le", flag: "a" })
    assert.throws(make, /FENCELOCK_CLIENT_CACERT .* in UTF-8/)
  })

  it("read durations as the command line does", async (t) => {
    const client = newClient(t)
    const refusal = (ttl) => client.acquire("a", { ttl }).catch((error) => error.message)
    assert.match(await refusal("2d"), /not 172800s/)
    assert.match(await refusal("1.5d1h30m500ms"), /not 135000.5s/)
  })

  it("accept a user without a password only if the certificate is that user's", async (t) => {
    const { http: endpoints, ...files } = await startCluster(t, { client_certs: true })
    const [ca, cert, key] = [files.ca, files.cert, files.key].map((file) => readFileSync(file))
    const as = (user) => newClient(t, { endpoints, user, tls: { ca, cert, key } })

    await as("ann").acquire("a")
    await assert.rejects(as("root").acquire("b"), /DeniedError: .*"ann", not to "root"/)
    assert.throws(() => new Client({ endpoints, user: "ann", tls: { ca } }), TypeError)
  })

  it("take a login from the environment, unless the code or the URL has one", async (t) => {
    const [url] = (await startCluster(t, { users: true })).http
    const ann = (password, options) =>
      withVariables({ HTTP: url, CLIENT_USER: "ann", CLIENT_PASSWORD: password }, () =>
        newClient(t, options),
      )

    await ann("secret").acquire("orders/1")
    await ann("secret").acquire("teams/shop/eu/1") // her session may not be above this prefix
    await assert.rejects(
      ann("hunter2").acquire("orders/2"),
      (error) => /wrong user name/.test(error.message) && hidesPassword(error),
    )

    await ann("hunter2", { user: "root", password: "secret" }).acquire("payroll/1")
    await ann("hunter2", { endpoints: url.replace("//", "//root:secret@") }).acquire("payroll/2")
  })

  it("of a call are refused before any request", async (t) => {
    const client = newClient(t, { endpoints: "127.0.0.1:1" })
    const work = () => {}

    const calls = [
      ...[
        "",
        "/",
        "a//b",
        "a/",
        "a/../b",
        "a/@seal",
        "@broken",
        "a#1",
        "a\n",
        "\ud800",
        "a".repeat(256),
        undefined,
      ].map((name) => client.lock(name, work)),
      client.locked((id) => id, work)(42),
      ...["0s", "-1s", "1.5s", "abc", "61s", null].map((ttl) => client.lock("a", work, { ttl })),
      ...["-1s", NaN, "5", null].map((timeout) => client.lock("a", work, { timeout })),
      ...[0, 1.5, undefined].map((limit) => client.semaphore("a", limit, work)),
      ...[new Date(1), new Date(NaN), 1000].map((tick) => client.once("a", work, { tick })),
      ...[undefined, null, "0s", "1.5s", "1w", "1h30", "1d 2h"].map((every) =>
        client.once("a", work, { every }),
      ),
      client.acquire("a", { shared: true, limit: 2 }),
      client.lock("a", work, { timeOut: 1 }),
      client.lock("a", work, { labels: { a: "b,c=d" } }),
      client.lock("a", work, { signal: new AbortController() }),
      client.lock("a", { ttl: "5s" }, work),
      client.lock("a", async function* () {}),
    ]

    await Promise.all(calls.map((call) => assert.rejects(call, /^(Type|Range)Error/)))
  })

  it("need a unit for each duration", async (t) => {
    const client = newClient(t)
    for (const option of ["every", "ttl", "timeout", "maxSilence", "maxDuration"]) {
      const run = client.once(unique(), () => {}, { every: "1m", zone: "UTC", [option]: 60_000 })
      await assert.rejects(run, { name: "TypeError", message: new RegExp(`^${option} .* unit`) })
    }
  })

  it("take an endpoint in its common forms, and keep its path", async (t) => {
    const address = new URL(members[0]).host
    for (const endpoints of [address, ` ${members[0]}/, ${members[1]}`, [new URL(members[0])]]) {
      await newClient(t, { endpoints }).lock(unique(), () => {})
    }

    const staging = newClient(t, { endpoints: `${members[0]}/staging` })
    await assert.rejects(staging.acquire(unique()), { name: "FencelockError" })

    const secure = newClient(t, { endpoints: `https://${address}` })
    await assert.rejects(secure.acquire(unique()), TLSError)
  })

  it("log in over TLS, with no need to name the user's prefix", async (t) => {
    const { http, ca } = await startCluster(t, { users: true, tls: true })
    const tls = { ca: readFileSync(ca) }
    const login = (password) => ({ endpoints: http[0].replace("//", `//ann:${password}@`), tls })

    const client = newClient(t, login("secret"))
    const denied = assert.rejects(client.acquire("payroll/1"), { name: "DeniedError", status: 403 })
    await client.lock("orders/eu/1", async (lock) => {
      await client.lock("orders/2", (inner) => inner.put("key", "value"))
      assert.doesNotMatch(everything([client, lock]), /secret|Basic/)
    })
    await denied

    await assert.rejects(
      newClient(t, login("hunter2")).acquire("orders/1"),
      (error) => error instanceof DeniedError && hidesPassword(error),
    )

    const plain = http[0].replace("https", "http")
    for (const [options, name, message] of [
      [{ endpoints: http }, "TLSError", /certificate/],
      [{ endpoints: plain }, "TLSError", /use https.*FENCELOCK_TLS_DIR/],
      [{ endpoints: [plain, `${plain}/other`] }, "TLSError", /use https/],
      [{ endpoints: http, tls }, "DeniedError", /./],
    ]) {
      await assert.rejects(newClient(t, options).acquire("orders/1"), { name, message })
    }
  })

  it("present a certificate, also in renewals", async (t) => {
    const { http, ...files } = await startCluster(t, { users: true, tls: true, client_certs: true })
    const [ca, cert, key] = [files.ca, files.cert, files.key].map((file) => readFileSync(file))

    const client = newClient(t, { endpoints: http, tls: { ca, cert, key } })
    await client.acquire("orders/1")
    await client.close() // the renewal worker sends this request

    const next = newClient(t, { endpoints: http, tls: { ca, cert, key } })
    await next.lock("orders/1", () => {}, { timeout: "30s" })
    await next.close()

    await assert.rejects(
      newClient(t, { endpoints: http, tls: { ca } }).acquire("orders/1"),
      TLSError,
    )

    const env = {
      FENCELOCK_HTTP: new URL(http[0]).host,
      FENCELOCK_CLIENT_CACERT: files.ca,
      FENCELOCK_CLIENT_CERT: files.cert,
      FENCELOCK_CLIENT_KEY: files.key,
    }
    const source = `import { acquire } from "fencelock"; await acquire("orders/2")`
    await startProgram(t, source, { env }).exits()

    const missing = startProgram(t, source, { env: { ...env, FENCELOCK_CLIENT_KEY: "missing" } })
    assert.match(await missing.exits(1), /TLSError: FENCELOCK_CLIENT_KEY/)
  })

  it("are parsed once for a burst, which starts with a few handshakes", async (t) => {
    const { http, ...files } = await startCluster(t, { users: true, tls: true, client_certs: true })
    const env = {
      FENCELOCK_HTTP: http[0],
      FENCELOCK_CLIENT_CACERT: files.ca,
      FENCELOCK_CLIENT_CERT: files.cert,
      FENCELOCK_CLIENT_KEY: files.key,
    }
    const source = `import { setImmediate } from "node:timers/promises"
      import tls from "node:tls"
      import { lock } from "fencelock"
      const take = (i) => lock("orders/" + i, () => {}, { timeout: "2m", ttl: "60s" })
      await take(0)

      const { connect } = tls
      const contexts = []
      tls.connect = (options) => {
        contexts.push(options.secureContext ?? {})
        return connect(options)
      }
      const burst = Promise.all(Array.from({ length: 100 }, (_, i) => take(i)))
      await setImmediate()
      console.log(contexts.length)
      await burst
      console.log(new Set(contexts).size)`

    const program = startProgram(t, source, { env })
    const handshakes = Number(await program.line())
    assert(handshakes < 16, `got ${handshakes} handshakes at once, want fewer than 16`)
    assert.equal(await program.line(), "1")
    await program.exits()
  })

  it("take the same certificate from FENCELOCK_TLS_DIR as Go does", async (t) => {
    const { http, ca, cert, key } = await startCluster(t, { users: true, client_certs: true })
    const address = new URL(http[0]).host
    const all = dirname(ca) // the files of the CAs, the member, root and ann

    const without = (...files) => {
      const directory = temporaryDirectory(t)
      cpSync(all, directory, { recursive: true })
      for (const file of files) rmSync(join(directory, file))
      return directory
    }

    const ambiguous = without("root.key")
    cpSync(cert, join(ambiguous, "bob.pem"))
    cpSync(key, join(ambiguous, "bob.key"))
    const login = { FENCELOCK_CLIENT_USER: "ann", FENCELOCK_CLIENT_PASSWORD: "secret" }

    // Root may take both locks, and ann only the first.
    const source = `import { lock } from "fencelock"
      let who = "ann"
      try {
        await lock("orders/1", () => {})
        await lock("payroll/1", () => (who = "root")).catch((error) => {
          if (error.name !== "DeniedError") throw error
        })
        console.log(who)
      } catch (error) {
        console.log(String(error))
      }`

    for (const [variables, want] of [
      [{}, /^root$/],
      [{ FENCELOCK_CLIENT_USER: "ann" }, /^ann$/],
      [{ FENCELOCK_TLS_DIR: without("root.key") }, /^ann$/],
      [{ FENCELOCK_CLIENT_CERT: cert, FENCELOCK_CLIENT_KEY: key }, /^ann$/],
      [{ FENCELOCK_TLS_DIR: without("ann.key"), FENCELOCK_HTTP: `ann:secret@${address}` }, /^ann$/],
      [{ FENCELOCK_TLS_DIR: without("ann.key"), ...login }, /^ann$/],
      [{ FENCELOCK_CLIENT_USER: "anne" }, /^TLSError: FENCELOCK_CLIENT_USER: .* anne is/],
      [{ FENCELOCK_TLS_DIR: ambiguous }, /^TLSError: .* of ann, bob: choose one/],
      [{ FENCELOCK_TLS_DIR: without("ca.pem") }, /^TLSError: FENCELOCK_TLS_DIR.*ca\.pem/],
      [{ FENCELOCK_TLS_DIR: join(all, "missing") }, /^TLSError: .*FENCELOCK_TLS_DIR.*missing/],
      [{ FENCELOCK_HTTP: members[0] }, /^TypeError: FENCELOCK_TLS_DIR is set/],
    ]) {
      const env = { FENCELOCK_HTTP: address, FENCELOCK_TLS_DIR: all, ...variables }
      const child = startProgram(t, source, { env })
      assert.match(await child.line(), want)
      await child.exits()
    }
  })
})
