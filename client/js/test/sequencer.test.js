import assert from "node:assert/strict"
import { createHash } from "node:crypto"
import { it } from "node:test"
import { FenceError, Sequencer } from "fencelock"

it("gives every character of a sequencer the one spelling that fences accept", () => {
  const token = String(2n ** 63n - 1n)
  const escapes = { " ": "%20", "%": "%25", é: "%C3%A9", "🔒": "%F0%9F%94%92" }
  const ascii = Array.from({ length: 95 }, (_, i) => String.fromCharCode(32 + i))

  for (const character of [...ascii.filter((each) => !"#/".includes(each)), "é", "🔒"]) {
    const name = `a${character.repeat(2)}a`
    const text = `a${(escapes[character] ?? character).repeat(2)}a#${token}`
    assert.equal(String(new Sequencer(name, token)), text)
    assert.equal(Sequencer.parse(text, { name }).token, token)

    for (const other of ["a", `${name}a`, `${name} `, name.toUpperCase()]) {
      assert.throws(() => Sequencer.parse(text, { name: other }), FenceError)
    }
  }
})

it("keeps every digit of a token, and refuses any other number", () => {
  const seed = 1

  for (let i = 0; i < 1000; i++) {
    const random = createHash("sha256").update(`${seed} ${i}`).digest()
    const edge = [2n ** 53n, 2n ** 63n, 10n ** BigInt(random[0] % 20)][random[1] % 3]
    const token = i % 2 ? edge + BigInt((random[2] % 5) - 2) : random.readBigUInt64BE(8)
    const text = `a#${token}`
    const message = `token ${token}, seed ${seed}`

    const wrong = [`a#0${token}`, `a#+${token}`, `${text}.0`, `${text}\n`, `${text}e0`]
    if (token > 0n && token < 2n ** 63n) {
      assert.equal(Sequencer.parse(text, { name: "a" }).token, String(token), message)
      assert.equal(String(new Sequencer("a", token)), text, message)
    } else {
      wrong.push(text)
    }

    for (const each of wrong) {
      assert.throws(() => Sequencer.parse(each, { name: "a" }), FenceError, `${each}: ${message}`)
    }
    assert.throws(() => new Sequencer("a", Number(token)), RangeError, message) // it may be rounded
  }
})
