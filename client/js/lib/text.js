// Text files, however they were saved.

"use strict"

const { readFileSync } = require("#node").fs

/**
 * Reads ASCII text, such as PEM or a JWT, that may be in UTF-16 or have a BOM. Those add only zeros
 * and the bytes of the mark, and such text has neither.
 *
 * @param {string} path
 * @returns {string}
 */
function readASCII(path) {
  return readFileSync(path, "latin1").replace(/[\0\xef\xbb\xbf\xfe\xff]/g, "")
}

module.exports = { readASCII }
