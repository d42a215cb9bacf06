"""Settings work as written or are refused at once, and no password is shown."""

import ssl
import traceback

import pytest
import rig

import fencelock


@pytest.mark.parametrize(
    "form", ["{}", "http://{}/", " http://{0} , {0}", "http://ann:hunter%2C2@{}"]
)
def test_endpoints(connect, name, form):
    address = rig.members()[0].removeprefix("http://").replace("127.0.0.1", "localhost")
    client = connect(form.format(address))
    assert "hunter" not in repr(client)
    with client.lock(name):
        assert rig.claims(name) == (1, 0)


@pytest.mark.parametrize(
    "endpoints",
    [
        "",
        [],
        "http://a:1,",
        "http://a:1/staging",
        "http://a:1?x=1",
        "grpc://a:1",
        "http://a:99999",
        "http://a b:1",
        "http://a:1,https://b:1",
        "http://ann:hunter2@a:x",
        "http://ann:hunter2/x@a:1",
        "http://ann:hunter2#x@a:1",
        "http://ann:hunter2,x@a:1",
        "http://ann:1,b:hunter2@a:1",
        "http://ann:hunter2@a:1,http://bob:hunter2@b:1",
        "http://ann:hunter2",
    ],
)
def test_invalid_endpoints(endpoints):
    with pytest.raises(ValueError) as refused:
        fencelock.Client(endpoints)
    assert "hunter2" not in "".join(traceback.format_exception(refused.value))


@pytest.mark.parametrize(
    "settings",
    [
        {"user": "ann"},
        {"password": "x"},
        {"ssl_context": ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)},
    ],
)
def test_invalid_logins(settings):
    with pytest.raises(ValueError):
        fencelock.Client("http://a:1", **settings)


@pytest.mark.parametrize(
    "options",
    [
        *({"name": name} for name in ["", "a//b", "/a", "a/..", "x" * 256, b"a", None]),
        *({"ttl": ttl} for ttl in [0, -1, 61, 0.001, "15", True]),
        *({"timeout": timeout} for timeout in [-1, float("nan"), "1", False]),
        *({"labels": labels} for labels in [{"a": "b,c=d"}, {"": "b"}, {"a": 1}]),
        {"owner": ""},
    ],
)
def test_invalid_options(options):
    with pytest.raises((ValueError, TypeError)):
        fencelock.lock(**{"name": "a", **options})


@pytest.mark.parametrize("limit", [0, -1, 1.5, None])
def test_invalid_limits(limit):
    with pytest.raises((ValueError, TypeError)):
        fencelock.semaphore("a", limit)


@pytest.mark.parametrize(
    "text",
    [None, "", "a", "b#1", "a#0", "a#01", "a#-1", "a#1/shared", "%61#1", f"a#{2**63}"],
)
def test_invalid_sequencers(text):
    with pytest.raises(fencelock.FenceError):
        fencelock.Sequencer.parse(text, name="a")
