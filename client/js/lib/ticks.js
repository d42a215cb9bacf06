// The tick of a scheduled job. Go, Python and the command line have the same rule.
// Times are seconds since 1970, and durations are seconds.

import { parseDuration } from "./options.js"

const HOUR = 3600
const DAY = 24 * HOUR
const MAX_EARLY = 5 // how long before a tick a start already counts for it
const UNKNOWN_PERIOD = HOUR // how long a caller waits if it has named a tick, but no period
const MAX_PERIOD = 366 * DAY
const UTC_NAMES = ["UTC", "Etc/UTC"]

/** Returns the tick of a job that starts now, formatted for the API, and how long it may wait. */
export function schedule(options = {}) {
  const { zone } = options
  let { tick } = options
  const every = parseDuration("every", options.every)
  const timeout = parseDuration("timeout", options.timeout) ?? every ?? UNKNOWN_PERIOD
  if (every === undefined && tick === undefined) {
    throw new TypeError(`pass the job's period, such as { every: "1h" }, or its tick`)
  }
  if (every !== undefined && !(Number.isInteger(every) && every >= 1 && every <= MAX_PERIOD)) {
    throw new RangeError(
      `every must be whole seconds, from a second to 366 days, not ${options.every}: ` +
        "for a longer period, pass tick instead",
    )
  }
  const offsetAt = zone === undefined ? () => 0 : loadZone(zone, every)
  if (tick === undefined) {
    const now = Date.now() / 1000
    if (zone === undefined && every > HOUR) requireSteadyClock(now)
    const start = Math.floor(now + Math.min(MAX_EARLY, every / 2))
    tick = new Date(tickAt(start, every, offsetAt) * 1000)
  }
  return { tick: formatTick(tick), timeout }
}

/** Returns a function that says how far the zone's clock is ahead of UTC at a given time. */
function loadZone(zone, every) {
  if (every === undefined) {
    throw new TypeError("a zone needs a period: pass every, or leave zone out")
  }
  let format
  try {
    format = new Intl.DateTimeFormat("en-US", { timeZone: zone, timeZoneName: "longOffset" })
  } catch (cause) {
    throw new RangeError(`unknown zone "${zone}": pass a name such as "Europe/Berlin"`, { cause })
  }
  if (DAY % every !== 0 && !UTC_NAMES.includes(zone)) {
    throw new RangeError(
      `a period of ${every} s does not divide a day, so it cannot follow the clock of ${zone}: ` +
        'pass { zone: "UTC" }, or pass tick instead of every and zone',
    )
  }
  return (time) => {
    const match = /GMT([+-])(\d\d):(\d\d)/.exec(format.format(time * 1000))
    if (!match) return 0 // a plain "GMT"
    const [, sign, hours, minutes] = match
    return (sign === "-" ? -1 : 1) * (hours * HOUR + minutes * 60)
  }
}

function requireSteadyClock(now) {
  const offsetAfter = (days) => new Date((now + days * DAY) * 1000).getTimezoneOffset()
  for (let days = 1; days <= 366; days++) {
    if (offsetAfter(days) === offsetAfter(0)) continue
    throw new TypeError(
      "this host's clock changes within a year, as for summer time, so a scheduler that follows " +
        "it could lose a run: name the zone in which the job is scheduled, as in " +
        '{ zone: "Europe/Berlin" }, or pass { zone: "UTC" } if it is started at fixed intervals',
    )
  }
}

/** Returns the beginning of the period that contains start. */
function tickAt(start, every, offsetAt) {
  const tick = truncate(start, every, offsetAt)
  if (every !== DAY) return tick
  const earlier = truncate(tick - 1, every, offsetAt)
  return tick - earlier < DAY / 2 ? earlier : tick // midnight can come twice
}

// Returns the last moment, up to start, at which the zone's clock showed a multiple of every, or
// was put forward over one. A time of day that comes twice is two such moments.
function truncate(start, every, offsetAt) {
  const offset = offsetAt(start)
  const tick = start - ((start + offset) % every)
  if (offsetAt(tick) === offset) return tick
  const changed = findChange(tick, start, offsetAt)
  const skipped = offset - offsetAt(changed - 1)
  return changed - tick <= skipped ? changed : truncate(changed - 1, every, offsetAt)
}

/** Returns the moment at which the offset changes between two times. */
function findChange(before, after, offsetAt) {
  while (after - before > 1) {
    const middle = Math.floor((before + after) / 2)
    if (offsetAt(middle) === offsetAt(after)) after = middle
    else before = middle
  }
  return after
}

function formatTick(tick) {
  if (!(tick instanceof Date) || tick.getTime() % 1000 !== 0) {
    throw new TypeError(
      "tick must be a Date in whole seconds, and the same in all processes: " +
        "pass the time for which the run is scheduled, not the current time",
    )
  }
  return tick.toISOString().replace(".000", "")
}
