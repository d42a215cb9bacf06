import assert from "node:assert/strict"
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
