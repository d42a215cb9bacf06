"""Settings work as written or are refused at once, and no password is shown."""

import ssl
import traceback

import pytest
import rig

import fencelock


@pytest.mark.parametrize(
    "form", ["{}", "http://{}/", " http://{0} , {0}", "http://ann:hunter%2C2@{}"]
)
def test_endpoints(new_client, name, form):
    address = rig.members()[0].removeprefix("http://").replace("127.0.0.1", "localhost")
    client = new_client(form.format(address))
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


def test_invalid_jwt_files(tmp_path, monkeypatch):
    file = tmp_path / "token"
    jwt = "hunter2.b.c"
    for content, path in [(jwt, jwt), ("", file), (f"{jwt}\r\nHost: a", file)]:
        file.write_text(content)
        with pytest.raises(ValueError, match="must name a file with a JWT") as refused:
            fencelock.Client(jwt_file=path)
        assert "hunter2" not in "".join(traceback.format_exception(refused.value))

    file.write_text(jwt)
    with pytest.raises(ValueError, match="remove one"):
        fencelock.Client(user="ann", password="secret", jwt_file=file)

    monkeypatch.setenv("FENCELOCK_CLIENT_USER", "ann")
    monkeypatch.setenv("FENCELOCK_CLIENT_PASSWORD", "secret")
    monkeypatch.setenv("FENCELOCK_CLIENT_JWT_FILE", str(file))
    with pytest.raises(ValueError, match="remove one"):
        fencelock.Client()
    assert "hunter2" not in repr(fencelock.Client(jwt_file=file))


def test_login_from_the_environment(new_client, start_cluster, monkeypatch):
    url = start_cluster(users=True)["http"][0]
    monkeypatch.setenv("FENCELOCK_HTTP", url)
    monkeypatch.setenv("FENCELOCK_CLIENT_USER", "ann")
    monkeypatch.setenv("FENCELOCK_CLIENT_PASSWORD", "hunter2\udcff")

    default = fencelock._client._DefaultClient()
    with pytest.raises(fencelock.DeniedError, match="wrong user name") as refused:
        default.acquire("orders/1")
    assert "hunter2" not in "".join(traceback.format_exception(refused.value))

    # A login in the code or in the URL takes precedence.
    new_client(user="root", password="secret").acquire("payroll/1")
    new_client(url.replace("//", "//root:secret@")).acquire("payroll/2")

    monkeypatch.setenv("FENCELOCK_CLIENT_PASSWORD", "secret")
    default.acquire("orders/1", ttl=60).release()
    for client in default._clients.values():
        client.close()


@pytest.mark.parametrize(
    "variables, advice",
    [
        ({"CLIENT_PASSWORD": "hunter2"}, "set FENCELOCK_CLIENT_USER"),
        ({"CLIENT_USER": "ann"}, "set FENCELOCK_CLIENT_PASSWORD"),
        ({"CLIENT_USER": "ann:hunter2"}, "put it in FENCELOCK_CLIENT_PASSWORD"),
        ({"HTTP": "", "CLIENT_ENDPOINTS": "ann:hunter2@a:1"}, "set FENCELOCK_HTTP"),
        ({"HTTP": "", "CLIENT_ENDPOINTS": "", "CONFIG": "a"}, "set FENCELOCK_HTTP"),
    ],
)
def test_incomplete_environments(monkeypatch, variables, advice):
    for name, value in variables.items():
        monkeypatch.setenv(f"FENCELOCK_{name}", value)

    with pytest.raises(ValueError, match=advice) as refused:
        fencelock.Client()
    assert "hunter2" not in "".join(traceback.format_exception(refused.value))
    fencelock.Client("http://ann:secret@a:1")


def test_default_endpoint(monkeypatch):
    monkeypatch.delenv("FENCELOCK_HTTP")
    monkeypatch.delenv("FENCELOCK_CLIENT_ENDPOINTS")
    assert "http://127.0.0.1:2382" in repr(fencelock.Client())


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


@pytest.mark.parametrize("login", ["arguments", "url", "variables", "jwt"])
def test_login_to_another_host_needs_tls_or_http(login, monkeypatch, tmp_path):
    def create(endpoints):
        settings = {}
        if login == "arguments":
            settings = {"user": "ann", "password": "hunter2"}
        elif login == "url":
            endpoints = "ann:hunter2@127.0.0.1," + endpoints
        elif login == "variables":
            monkeypatch.setenv("FENCELOCK_CLIENT_USER", "ann")
            monkeypatch.setenv("FENCELOCK_CLIENT_PASSWORD", "hunter2")
        else:
            (tmp_path / "jwt").write_text("a.b.c")
            settings = {"jwt_file": tmp_path / "jwt"}
        fencelock.Client(endpoints, **settings).close()

    fencelock.Client("a.example").close()
    create("127.0.0.2:1,LOCALHOST,[::1]:1,0.0.0.0:1,http://a.example:1")

    for far in "a.example", "http://a:1,192.0.2.1:1", "127.0.0.1.example:1":
        with pytest.raises(ValueError, match="unencrypted.*http://") as refused:
            create(far)
        assert "hunter2" not in str(refused.value)
