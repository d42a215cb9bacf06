"""The tick of a scheduled job. Go, JavaScript and the command line have the same rule.

Times are seconds since 1970, and durations are seconds.
"""

import bisect
import datetime
import time
import zoneinfo

HOUR = 3600
DAY = 24 * HOUR
MAX_EARLY = 5  # how long before a tick a start already counts for it
UNKNOWN_PERIOD = HOUR  # how long a caller waits if it has named a tick, but no period
MAX_PERIOD = 31 * DAY  # less than an hour that is given in milliseconds


def schedule(
    every: int | None,
    zone: str | None,
    tick: datetime.datetime | None,
    timeout: float | None,
) -> tuple[datetime.datetime, float]:
    """Return the tick of a job that starts now, and how long it may wait."""
    if every is not None:
        _check_period(every)
    location = datetime.UTC if zone is None else _load_zone(zone, every)
    if tick is not None:
        _check_tick(tick)
    elif every is not None:
        now = time.time()
        if zone is None and every > HOUR:
            _require_steady_clock(int(now))
        start = int(now + min(MAX_EARLY, every / 2))
        seconds = _tick_at(start, every, location)
        tick = datetime.datetime.fromtimestamp(seconds, datetime.UTC)
    else:
        raise TypeError("pass the job's period, such as every=3600, or its tick")
    return tick, (every or UNKNOWN_PERIOD) if timeout is None else timeout


def _check_period(every: int) -> None:
    if type(every) is bool or not isinstance(every, int):
        raise TypeError(f"every must be a whole number of seconds, not {every!r}")
    if not 1 <= every <= MAX_PERIOD:
        raise ValueError(
            f"every is in seconds, and must be from 1 to {MAX_PERIOD} (31 days), not"
            f" {every}: for a longer period, pass tick instead"
        )


def _check_tick(tick: datetime.datetime) -> None:
    if not isinstance(tick, datetime.datetime):
        raise TypeError(f"the tick must be a datetime, not {type(tick).__name__}")
    if tick.utcoffset() is None or tick.microsecond:
        raise ValueError(
            "the tick must have a time zone, and be in whole seconds: it is the time"
            " for which the run is scheduled, the same on all hosts, and never a plain"
            " now()"
        )


def _load_zone(zone: str, every: int | None) -> datetime.tzinfo:
    if not isinstance(zone, str):
        raise TypeError(f'zone must be a name such as "Europe/Berlin", not {zone!r}')
    if every is None:
        raise TypeError("a zone needs a period: pass every, or leave zone out")
    if zone in ("UTC", "Etc/UTC"):  # these need no database of zones
        return datetime.UTC
    try:
        location = zoneinfo.ZoneInfo(zone)
    except (zoneinfo.ZoneInfoNotFoundError, ValueError, OSError):
        raise ValueError(
            f'unknown zone {zone!r}: pass a name such as "Europe/Berlin", and install'
            " tzdata if this host has no database of zones"
        ) from None
    if DAY % every:
        raise ValueError(
            f"a period of {every} s does not divide a day, so it cannot follow the"
            f' clock of {zone}: pass zone="UTC", or pass tick instead of every and zone'
        )
    return location


def _require_steady_clock(now: int) -> None:
    coming_year = range(now, now + 367 * DAY, DAY)
    if len({_offset(moment, None) for moment in coming_year}) > 1:
        raise ValueError(
            "this host's clock changes within a year, as for summer time, so a"
            " scheduler that follows it could lose a run: name the zone in which the"
            ' job is scheduled, as in zone="Europe/Berlin", or pass zone="UTC" if it is'
            " started at fixed intervals"
        )


def _tick_at(start: int, every: int, zone: datetime.tzinfo) -> int:
    """Return the beginning of the period that contains start."""
    tick = _truncate(start, every, zone)
    if every == DAY:
        earlier = _truncate(tick - 1, every, zone)
        if tick - earlier < DAY / 2:  # midnight has come twice
            return earlier
    return tick


def _truncate(start: int, every: int, zone: datetime.tzinfo) -> int:
    """Return when the clock last showed a multiple of every, up to start.

    Being put forward over one counts too. A time that comes twice is two such moments.
    """
    offset = _offset(start, zone)
    tick = start - (start + offset) % every
    if _offset(tick, zone) == offset:
        return tick
    changed = tick + bisect.bisect_left(
        range(tick, start), True, key=lambda moment: _offset(moment, zone) == offset
    )
    skipped = offset - _offset(changed - 1, zone)
    return changed if changed - tick <= skipped else _truncate(changed - 1, every, zone)


def _offset(moment: int, zone: datetime.tzinfo | None) -> int:
    """Return how far a zone's clock is ahead of UTC. None is the host's zone."""
    local = datetime.datetime.fromtimestamp(moment, datetime.UTC).astimezone(zone)
    return int((local.utcoffset() or datetime.timedelta()).total_seconds())
