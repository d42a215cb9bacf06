"""Sessions, their renewals, and the members that serve them."""

import contextlib
import pathlib
import shutil
import ssl
import time
import urllib.parse

import pytest
import rig

import fencelock
from fencelock import _clock, _dedup, _http


def take(client, name, **options):
    with client.lock(name, **options) as lock:
        return lock.token


def sessions_used(proxy):
    queries = (request["query"] for request in proxy.requests("POST", "/v1/locks/"))
    return {str(query).partition("session=")[2].partition("&")[0] for query in queries}


@pytest.fixture
def on_answer(monkeypatch):
    """Return a function that sets a callback for answers that are about to arrive."""
    real = _http.Pool.send

    def on_answer(purpose, callback):
        async def send(pool, request):
            response = await real(pool, request)
            if request.purpose == purpose:
                callback()
            return response

        monkeypatch.setattr(_http.Pool, "send", send)

    return on_answer


def test_one_session_for_each_ttl(new_client, proxy, name):
    client = new_client(proxy.url)
    for i in range(6):
        take(client, f"{name}/{i}", ttl=59 + i % 2)
    assert len(sessions_used(proxy)) == 2


def test_dedup_slots_are_reused(new_client, other, proxy, name):
    def numbers_of_five_claims():
        earlier = len(proxy.requests("POST", "/v1/locks/"))
        client = new_client(proxy.url)
        with other.lock(name + "/taken"), client.lock(name + "/held"):
            take(client, name)
            with pytest.raises(fencelock.LockedError):
                take(client, name + "/taken", timeout=0)
            take(client, name)
        take(client, name)

        requests = proxy.requests("POST", "/v1/locks/")[earlier:]
        queries = (urllib.parse.parse_qs(request["query"]) for request in requests)
        return [int(query["request"][0]) for query in queries]

    # A slow try is sent twice. Its duplicate may withdraw its claim, and then it
    # rightly takes another deduplication slot.
    for _ in range(5):
        numbers = numbers_of_five_claims()
        if numbers.count(2 + 128) <= 1:
            break
    assert set(numbers) == {1, 2, 2 + 128, 2 + 256, 1 + 128}


def test_dedup_slots_are_shared_evenly_once_all_are_busy():
    dedup_slots = _dedup.DedupSlots()
    assert [dedup_slots.take() for _ in range(300)] == list(range(1, 301))
    dedup_slots.free(100)
    assert dedup_slots.take() == 100 + 256


def test_clock_counts_suspension(monkeypatch):
    real = time.clock_gettime

    def after_a_suspend(clock):  # until the first one, the clocks are equal
        return real(clock) + (3600 if clock == time.CLOCK_BOOTTIME else 0)

    before = _clock.now()
    monkeypatch.setattr(time, "clock_gettime", after_a_suspend)
    assert _clock.now() - before >= 3600


def test_deadline_counts_from_the_send(new_client, proxy, name, skip_time, on_answer):
    proxy.inject("refuse", "PUT", "/v1/sessions/")
    on_answer("open a session", lambda: skip_time(10))
    with pytest.raises(fencelock.LostError), new_client(proxy.url).lock(name) as lock:
        skip_time(44)  # the TTL is 60 s, and the margin a tenth of it
        assert lock.lost.is_set()


def test_late_renewal_revives_nothing(client, name, skip_time, on_answer):
    told = []

    def pass_the_deadline():
        skip_time(35)
        told.append(lock.lost.is_set())

    with pytest.raises(fencelock.LostError), client.lock(name) as lock:
        session = lock._claim._session
        deadline = session._deadline

        on_answer("renew the session", pass_the_deadline)
        skip_time(20)
        rig.eventually(lambda: session.lifetime.error or session._deadline > deadline)
        assert lock.lost.is_set(), f"held again, after is_set() had returned {told}"


def test_first_question_after_a_suspend(client, name, skip_time):
    with pytest.raises(fencelock.LostError, match="paused"), client.lock(name) as lock:
        skip_time(180)
        assert lock.lost.is_set()
    take(client, name + "/next")  # in a new session


def test_failed_renewal_is_logged_and_the_cause(
    new_client, proxy, name, skip_time, caplog
):
    with pytest.raises(fencelock.LostError) as lost:
        with new_client(proxy.url).lock(name) as lock:
            proxy.inject("refuse", "PUT", "/v1/sessions/", status=502)
            skip_time(20)
            rig.eventually(lambda: "renew the session" in caplog.text)
            rig.eventually(lambda: "502" in str(lock._claim._session._renewal.failure))

            skip_time(40)
            assert lock.lost.wait(rig.TIMEOUT)
            rig.eventually(lambda: f"the session of {name!r} is lost" in caplog.text)

    assert "502" in str(lost.value.__cause__)


def test_refused_password_is_not_repeated_at_once(
    new_client, proxy, name, skip_time, caplog
):
    body = '{"type": "#login", "detail": "wrong user name or password"}'
    with pytest.raises(fencelock.LostError, match="password") as lost:
        with new_client(proxy.url).lock(name) as lock:
            proxy.inject("refuse", "PUT", "/v1/sessions/", status=401, body=body)
            skip_time(20)
            rig.eventually(lambda: "wrong user name" in caplog.text)
            lock.lost.wait(0.5)
            skip_time(40)

    assert "password" in str(lost.value.__cause__)
    assert caplog.text.count("renew the session: wrong user name") <= 3


def test_refused_renewal_is_retried(new_client, proxy, name, skip_time):
    body = '{"type": "#login", "detail": "wrong user name or password"}'
    proxy.inject("refuse", "PUT", "/v1/sessions/", status=401, body=body)

    with new_client(proxy.url).lock(name) as lock:
        session = lock._claim._session
        due, deadline = session._due, session._deadline
        skip_time(max(due - _clock.now(), 0))
        rig.eventually(lambda: session._due > due)

        proxy.heal()
        assert session._deadline == deadline
        session._due = due  # skipping the pause would leave too little time
        rig.eventually(lambda: session._deadline > deadline or lock.lost.is_set())


def test_failed_renewal_does_not_wait_like_a_duplicate(
    new_client, proxy, name, skip_time, monkeypatch
):
    monkeypatch.setattr("fencelock._cluster.HEDGE_DELAY", 3600)
    monkeypatch.setattr("fencelock._cluster.MAX_DELAY", 3600)
    proxy.inject("refuse", "PUT", "/v1/sessions/", count=2)

    with new_client(proxy.url).lock(name):
        skip_time(20)
        rig.eventually(lambda: len(proxy.requests("PUT", "/v1/sessions/")) > 2)


def test_waiter_moves_to_a_new_session(new_client, other, proxy, name, threads):
    with other.lock(name):
        waiting = threads.submit(take, new_client(proxy.url), name)
        rig.await_claims(name, 1, 1)
        (session,) = sessions_used(proxy)
        rig.call("DELETE", f"{proxy.url}/v1/sessions/{session}")
    waiting.result(rig.TIMEOUT)


def test_waiter_polls_with_one_number(
    new_client, other, proxy, name, threads, monkeypatch
):
    def polls():
        return proxy.requests("POST", "/v1/locks/")

    monkeypatch.setattr("fencelock._claim.POLL", 1)
    with other.lock(name):
        waiting = threads.submit(take, new_client(proxy.url), name)
        rig.eventually(lambda: sum(poll["status"] == 423 for poll in polls()) >= 2)
        assert rig.claims(name) == (1, 1)
    waiting.result(rig.TIMEOUT)


def test_release_goes_on_without_its_caller(new_client, proxy, name, monkeypatch):
    monkeypatch.setattr("fencelock._claim.RELEASE_TIMEOUT", 0.1)
    with new_client(proxy.url).lock(name):
        proxy.inject("refuse", "DELETE", "/v1/locks/")
    assert rig.claims(name) == (1, 0)

    proxy.heal()
    rig.await_claims(name, 0, 0)


def test_renewals_do_not_queue_behind_other_requests(
    new_client, proxy, name, skip_time
):
    with new_client(proxy.url).lock(name) as lock:
        slots = lock._claim._sessions.cluster._slots

        async def each_slot(action):
            for _ in range(fencelock._cluster.SLOTS):
                await action()

        async def release():
            slots.release()

        lock._claim.engine.call(lambda: each_slot(slots.acquire))
        try:
            skip_time(20)
            rig.eventually(lambda: proxy.requests("PUT", "/v1/sessions/"))
        finally:
            lock._claim.engine.call(lambda: each_slot(release))


def test_release_passes_a_hung_member(new_client, name):
    proxies = [rig.Proxy(member) for member in rig.members()]
    with new_client([proxy.url for proxy in proxies]).lock(name):
        hung = next(proxy for proxy in proxies if proxy.requests("POST", "/v1/locks/"))
        hung.inject("hang")
    assert rig.claims(name) == (0, 0)
    hung.heal()


def test_long_poll_leaves_a_hung_member(new_client, other, name, threads, monkeypatch):
    proxies = [rig.Proxy(member) for member in rig.members()]
    client = new_client([proxy.url for proxy in proxies])

    def polled():
        return [
            p for p in proxies if "wait=60" in str(p.requests("POST", "/v1/locks/"))
        ]

    monkeypatch.setattr("fencelock._claim.FIRST_POLL", 60)
    for proxy in proxies:
        proxy.inject("hang", "POST", "/v1/locks/")

    with other.lock(name, timeout=0):
        waiting = threads.submit(take, client, name)
        rig.eventually(polled)

        hung = polled()[0]
        hung.inject("hang")
        for proxy in proxies:
            if proxy is not hung:
                proxy.heal()

    waiting.result(30)
    hung.heal()


def test_cluster_that_never_answers(new_client, proxy, name, monkeypatch):
    monkeypatch.setattr("fencelock._claim.ANSWER_TIMEOUT", 0.3)
    proxy.close()
    proxy.heal = lambda: None
    with pytest.raises(fencelock.UnavailableError, match="check the endpoints"):
        take(new_client(proxy.url), name)


def test_outage_names_every_member(new_client, name, caplog, threads):
    proxies = [rig.Proxy() for _ in range(2)]
    for proxy in proxies:
        proxy.inject("refuse")

    waiting = threads.submit(take, new_client([proxy.url for proxy in proxies]), name)
    rig.eventually(lambda: all(proxy.url in caplog.text for proxy in proxies))

    for proxy in proxies:
        proxy.heal()
    waiting.result(rig.TIMEOUT)


def test_holder_does_not_queue_behind_waits(new_client, name):
    with new_client().lock(name) as lock:
        slots = lock._claim._sessions.cluster._poll_slots
        for _ in range(fencelock._cluster.SLOTS):
            lock._claim.engine.call(slots.acquire)
    assert rig.claims(name) == (0, 0)


def test_slow_endpoint_of_another_cluster_is_never_used(
    new_client, start_cluster, proxy, name
):
    foreign = rig.Proxy(start_cluster()["http"][0])
    foreign.inject("hang")
    client = new_client([proxy.url, foreign.url])

    with client.lock(name) as lock:
        foreign.heal()
        proxy.inject("refuse", "GET", "/v1/kv/", count=3)
        assert lock.get("k") is None

    assert {request["path"] for request in foreign.requests()} == {"/v1/cluster"}


@pytest.mark.parametrize("endpoints", [1, 2])
def test_new_cluster_is_reported_once(
    new_client, start_cluster, name, caplog, endpoints
):
    proxies = [rig.Proxy() for _ in range(endpoints)]
    client = new_client([proxy.url for proxy in proxies])

    def reports(ttl):  # each TTL has a session of its own
        client.acquire(name, ttl=ttl).release()
        return caplog.text.count("the cluster has been replaced")

    assert [reports(57), reports(58)] == [0, 0]

    new = start_cluster()["http"][0]
    for proxy in proxies:
        proxy.retarget(new)
    assert [reports(59), reports(60)] == [1, 1]


def test_users(new_client, start_cluster, monkeypatch):
    monkeypatch.setattr("fencelock._session.MAX_CLAIMS_WITH_USERS", 3)
    proxy = rig.Proxy(start_cluster(users=True)["http"][0])
    ann = new_client(proxy.url.replace("//", "//ann:secret@"))

    with pytest.raises(fencelock.DeniedError, match='the prefix "payroll/"'):
        take(ann, "payroll/1")

    with contextlib.ExitStack() as held:
        for i in range(7):
            held.enter_context(ann.lock(f"orders/{i}")).put("k", "v")
        assert len(sessions_used(proxy)) == 3

    with pytest.raises(fencelock.DeniedError, match='the prefix "payroll/"'):
        take(ann, "payroll/1")
    take(ann, "orders/" + "x" * 248)

    with pytest.raises(fencelock.DeniedError, match="wrong user name") as refused:
        take(new_client(proxy.url, user="ann", password="hunter2"), "orders/1")
    assert "hunter2" not in str(refused.value)


def test_grant_with_several_segments(new_client, start_cluster):
    """The user may write nothing above its prefix, so its session must be under it."""
    http = start_cluster(users=True)["http"]
    for rest in ["1", "2026/12/1", "ü" * 100 + "/1"]:
        ann = new_client(http, user="ann", password="secret")  # has no session yet
        take(ann, "teams/shop/eu/" + rest)


def test_tls(new_client, start_cluster, monkeypatch, tmp_path):
    secure = start_cluster(users=True, tls=True, client_certs=True)
    context = ssl.create_default_context(cafile=secure["ca"])
    context.load_cert_chain(secure["cert"], secure["key"])
    client = new_client(
        secure["http"], ssl_context=context, user="ann", password="secret"
    )
    with client.lock("orders/1") as lock:
        lock.put("k", "v")

    without_certificate = ssl.create_default_context(cafile=secure["ca"])
    for wrong in (
        new_client(secure["http"], ssl_context=without_certificate),
        new_client(secure["http"]),  # the system does not know the cluster's CA
        new_client(secure["http"][0].replace("https:", "http:")),
        new_client(rig.members()[0].replace("http:", "https:")),
    ):
        with pytest.raises(fencelock.TLSError, match="FENCELOCK_TLS_DIR"):
            take(wrong, "orders/1")

    monkeypatch.setenv(
        "FENCELOCK_HTTP", secure["http"][0].replace("//", "//ann:secret@")
    )
    for variable, file in ("CACERT", "ca"), ("CERT", "cert"), ("KEY", "key"):
        monkeypatch.setenv(f"FENCELOCK_CLIENT_{variable}", secure[file])
    take(new_client(), "orders/1")

    # A client starts with the wrong files, which are then replaced on the disk.
    flags = ["--tls-dir", tmp_path, "--peers", "127.0.0.1:2380", "--client", "app"]
    rig.command("cert", "create", *flags)
    files = {"ca": "ca.pem", "cert": "app.pem", "key": "app.key"}
    for variable, file in zip(["CACERT", "CERT", "KEY"], files.values()):
        monkeypatch.setenv(f"FENCELOCK_CLIENT_{variable}", str(tmp_path / file))
    renewed = new_client()

    for kind, file in files.items():
        with pytest.raises(fencelock.TLSError):
            take(renewed, "orders/1")
        shutil.copy(secure[kind], tmp_path / file)
    take(renewed, "orders/1")


def test_tls_directory(new_client, start_cluster, monkeypatch, tmp_path):
    """The client takes the same certificate from the directory as Go does."""
    secure = start_cluster(users=True, client_certs=True)
    address = secure["http"][0].removeprefix("https://")
    everything = pathlib.Path(secure["ca"]).parent  # of the CAs, a member, root and ann

    def without(file):
        directory = shutil.copytree(everything, tmp_path / file)
        (directory / file).unlink()
        return directory

    def identity(user=None, **variables):
        with monkeypatch.context() as patch:
            variables = {"HTTP": address, "TLS_DIR": everything, **variables}
            for name, value in variables.items():
                patch.setenv(f"FENCELOCK_{name}", str(value))
            client = new_client(user=user)

        take(client, "orders/1")
        try:
            take(client, "payroll/1")
        except fencelock.DeniedError:
            return "ann"
        return "root"

    assert identity() == "root"
    assert identity(CLIENT_USER="ann") == "ann"
    assert identity(user="ann") == "ann"
    with pytest.raises(fencelock.DeniedError, match='"root", not to "anne"'):
        identity(user="anne")
    assert identity(TLS_DIR=without("root.key")) == "ann"
    assert identity(CLIENT_CERT=secure["cert"], CLIENT_KEY=secure["key"]) == "ann"
    assert identity(TLS_DIR=without("ann.key"), HTTP=f"ann:secret@{address}") == "ann"
    login = {"CLIENT_USER": "ann", "CLIENT_PASSWORD": "secret"}
    assert identity(TLS_DIR=without("ann.pem"), **login) == "ann"

    ambiguous = without("root.pem")
    shutil.copy(secure["cert"], ambiguous / "bob.pem")
    shutil.copy(secure["key"], ambiguous / "bob.key")
    for variables, message in [
        ({"CLIENT_USER": "anne"}, "FENCELOCK_CLIENT_USER: .* anne is"),
        ({"TLS_DIR": ambiguous}, "of ann, bob: choose one"),
        ({"TLS_DIR": without("ca.pem")}, r"FENCELOCK_TLS_DIR.*ca\.pem/ca\.pem"),
        ({"TLS_DIR": tmp_path / "missing"}, "FENCELOCK_TLS_DIR.*missing"),
    ]:
        with pytest.raises(fencelock.TLSError, match=message):
            identity(**variables)

    with pytest.raises(ValueError, match="FENCELOCK_TLS_DIR is set"):
        identity(HTTP=rig.members()[0])
