// Keeps the page up to date with the server, and adds live search and keyboard shortcuts.
"use strict"

// These durations are in milliseconds.
const silenceTimeout = 5_000 // after this long without a sign of life, the page is marked as out of date
const errorSilenceTimeout = 15_000 // replaces it on an error page, whose stream may begin only after a login has timed out
const streamTimeout = 35_000 // after this much longer, the stream is replaced
const hiddenPollInterval = 20_000
const reconnectDelay = 3_000
const searchDelay = 150

let stream
let streamTimer
let searchTimer
const typed = new Map() // what the viewer has typed, by the name of the field

// schedule sets what happens to the stream next, replacing any action that is still pending.
function schedule(action, delay) {
  clearTimeout(streamTimer)
  streamTimer = setTimeout(action, delay)
}

// connect opens a stream of updates for the current address.
function connect() {
  stream?.close()
  stream = new EventSource(location.href)
  stream.onmessage = onUpdate
  stream.onerror = onConnectionLost
  stream.addEventListener("alive", expectLife)
  stream.addEventListener("stalled", onStall)
  expectLife()
}

// expectLife waits for the next event. The server sends one every second, even while it waits for the cluster.
function expectLife() {
  schedule(onSilence, showsError() ? errorSilenceTimeout : silenceTimeout)
}

// showsError reports whether this is an error page. Its stream ends after one update, which is not a failure.
function showsError() {
  return document.querySelector("header").hasAttribute("data-error")
}

function onUpdate({ data }) {
  const next = new DOMParser().parseFromString(data, "text/html").body
  document.title = next.querySelector("header").dataset.title
  const focused = document.activeElement
  sync(document.body, next)
  restoreFields(focused)
  expectLife()

  // A browser allows six connections to a server across all tabs, so hidden tabs poll instead.
  if (document.hidden || showsError()) {
    stream.close()
    schedule(connect, document.hidden ? hiddenPollInterval : reconnectDelay)
  }
}

// restoreFields puts back the text and the focus of fields that an update has replaced, moved, or hidden behind an error page.
function restoreFields(focused) {
  for (const field of document.querySelectorAll("input:not([type=hidden])")) {
    if (typed.has(field.name) && field.value !== typed.get(field.name)) field.value = typed.get(field.name)
    if (field.name === focused?.name) field.focus({ preventScroll: true })
  }
}

function onStall() {
  // Confirming an error takes as long as the timeouts that have caused it.
  if (!showsError()) markAsOld("the console is waiting for the cluster")
  expectLife()
}

function onSilence() {
  markAsOld("the console is not responding")
  schedule(connect, streamTimeout)
}

function onConnectionLost() {
  stream.close()
  markAsOld("the connection was lost")
  schedule(connect, reconnectDelay)
}

// markAsOld marks the page as out of date until the next update arrives.
function markAsOld(cause) {
  const time = document.querySelector(".live time")
  if (!time) return // the page says nothing that can change

  // During an outage, the locks on a page are older than its last update.
  const read = document.querySelector("header").dataset.read ?? time.textContent

  const notice = document.querySelector(".lost") ?? document.createElement("p")
  notice.className = "lost"
  notice.textContent = `Not live: ${cause}. Showing the state as of ${read}.`

  const main = document.querySelector("main")
  main.before(notice)
  main.classList.add("old")
}

// sync makes the element old equal to next. It leaves unchanged nodes alone, which preserves the
// focus and the selection.
function sync(old, next) {
  syncAttributes(old, next)
  syncChildren(old, next)
}

function syncAttributes(old, next) {
  for (const { name } of [...old.attributes]) {
    if (!next.hasAttribute(name)) old.removeAttribute(name)
  }
  for (const { name, value } of next.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value)
  }
}

// syncChildren matches children by their ID if they have one, and otherwise by position.
function syncChildren(old, next) {
  const byId = new Map([...old.children].filter((e) => e.id).map((e) => [e.id, e]))
  let cursor = old.firstChild // the children before the cursor are up to date

  for (const want of [...next.childNodes]) {
    const have = want.id ? byId.get(want.id) : cursor
    if (!have || have.nodeName !== want.nodeName || (have.id ?? "") !== (want.id ?? "")) {
      old.insertBefore(want, cursor)
      continue
    }

    // Moving an element would clear the selection in it, so drop the nodes that are in its way instead.
    while (cursor && cursor !== have && !cursor.id) {
      const obsolete = cursor
      cursor = cursor.nextSibling
      obsolete.remove()
    }

    if (have === cursor) {
      cursor = cursor.nextSibling
    } else {
      old.insertBefore(have, cursor)
    }

    if (have.nodeType !== Node.ELEMENT_NODE) {
      if (have.data !== want.data) have.data = want.data
    } else if (!have.isEqualNode(want)) {
      sync(have, want)
    }
  }

  while (cursor) {
    const obsolete = cursor
    cursor = cursor.nextSibling
    obsolete.remove()
  }
}

// onInput remembers the text, and runs a search as soon as the viewer stops typing.
function onInput({ target }) {
  typed.set(target.name, target.value)
  if (target.type !== "search") return

  clearTimeout(searchTimer)
  searchTimer = setTimeout(() => {
    history.replaceState(null, "", "?" + new URLSearchParams(new FormData(target.form)))
    connect()
  }, searchDelay)
}

// onKeyDown handles the shortcuts: "/" focuses the search field, j, k and the arrow keys move
// between rows, and Escape goes up one level.
function onKeyDown(event) {
  const { key, target } = event
  const search = document.querySelector("input[type=search]")
  const typing = target === search ? key.length === 1 : target.matches("input, select")
  if (typing || event.ctrlKey || event.metaKey || event.altKey) return

  const rows = [...document.querySelectorAll("td.name a")]
  const step = { ArrowDown: 1, j: 1, ArrowUp: -1, k: -1 }[key]
  if (key === "/" && search) {
    search.focus()
  } else if (key === "Escape") {
    document.querySelector("[rel=up]")?.click()
  } else if (step && rows.length) {
    const index = rows.indexOf(document.activeElement) + step
    rows[Math.min(Math.max(index, 0), rows.length - 1)].focus()
  } else {
    return
  }
  event.preventDefault()
}

document.addEventListener("input", onInput)
document.addEventListener("keydown", onKeyDown)
document.addEventListener("visibilitychange", () => {
  if (!document.hidden) connect()
})

// The back/forward cache would keep the connection open after the viewer has left the page.
addEventListener("pagehide", () => stream.close())
addEventListener("pageshow", ({ persisted }) => {
  if (persisted) connect()
})

connect()
