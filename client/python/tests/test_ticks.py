"""The tick of a period, by the table that the tests of all languages read."""

import datetime
import json
import pathlib
import time
import types

import pytest

from fencelock import _ticks

TABLE = pathlib.Path(__file__).parents[3] / "internal/engine/job/testdata/ticks.json"


@pytest.fixture
def host_zone(monkeypatch):
    def change(name):
        monkeypatch.setenv("TZ", name)
        time.tzset()

    yield change
    monkeypatch.undo()
    time.tzset()


def test_shared_table(host_zone, monkeypatch):
    host_zone("Asia/Kolkata")
    for case in json.loads(TABLE.read_text()):
        now = datetime.datetime.fromisoformat(case["now"])
        monkeypatch.setattr(_ticks, "time", types.SimpleNamespace(time=now.timestamp))
        tick, _ = _ticks.schedule(case["every"], case["zone"] or None, None, None)
        assert tick == datetime.datetime.fromisoformat(case["tick"]), case


def test_summer_time_needs_a_zone(host_zone, client, name):
    host_zone("Europe/Berlin")
    with pytest.raises(ValueError, match="name the zone"):
        client.once(name, pytest.fail, every=7200)
    for every, zone in (3600, None), (7200, "UTC"), (86400, "Europe/Berlin"):
        assert not client.once(f"{name}/{every}", repr, every=every, zone=zone).skipped


def test_invalid_schedules(client, name):
    tick = datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC)
    for options, message in [
        ({"every": 3_600_000}, "in seconds"),
        ({"every": 7 * 86400, "zone": "GMT"}, "does not divide a day"),
        ({"every": 60, "zone": "Europe/Atlantis"}, "unknown zone"),
        ({"every": 60, "zone": ""}, "unknown zone"),
        ({"every": 7 * 86400, "zone": "Europe/Berlin"}, "does not divide a day"),
        ({"tick": tick, "zone": "UTC"}, "needs a period"),
    ]:
        with pytest.raises((TypeError, ValueError), match=message):
            client.once(name, pytest.fail, **options)
