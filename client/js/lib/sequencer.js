// The text that identifies one acquisition of an exclusive lock.

"use strict"

const { BaseSequencer } = require("./base-sequencer.js")
const { transaction } = require("./transaction.js")

class Sequencer extends BaseSequencer {
  static parse(text, options) {
    const { name, token } = BaseSequencer.parse(text, options)
    return new Sequencer(name, token)
  }

  transaction(db, work, options) {
    return transaction(db, this, work, options)
  }
}

module.exports = { Sequencer }
