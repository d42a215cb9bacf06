"""Whole programs in processes of their own. test_guide.py has a Celery worker."""

import json

import pytest
import recipes
import rig

BANK = """
import asyncio, json, sys
import fastapi, fencelock, httpx, sentry_sdk, sentry_sdk.transport, sqlalchemy
from sentry_sdk.integrations.asyncio import AsyncioIntegration
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine

url, account = sys.argv[1].replace(":", "+asyncpg:", 1), int(sys.argv[2])
engine = create_async_engine(url, pool_size=1, max_overflow=0)
Session = async_sessionmaker(engine)
CHARGE = sqlalchemy.text(f"UPDATE accounts SET balance = balance - 10 WHERE id = {account}")
backends, charges, events = set(), [], []
declined = asyncio.Event()
app = fastapi.FastAPI()

class Recorder(sentry_sdk.transport.Transport):
    def capture_envelope(self, envelope):
        events.extend(filter(None, [envelope.get_event()]))

async def check(is_fraud):
    if is_fraud:
        raise PermissionError("declined")

async def charge(session, is_fraud):
    if is_fraud:
        await declined.wait()
    await session.execute(CHARGE)

@app.post("/")
async def withdraw(is_fraud: bool):
    async with fencelock.lock(f"accounts/{account}", ttl=60, timeout=60) as lock:
        async with lock.transaction(Session) as session:
            backends.add(await session.scalar(sqlalchemy.text("SELECT pg_backend_pid()")))
            charges.append(asyncio.create_task(charge(session, is_fraud)))
            await asyncio.gather(check(is_fraud), charges[-1])

async def main():
    sentry_sdk.init(
        "http://key@127.0.0.1:1/1",
        transport=Recorder,
        traces_sample_rate=1,
        integrations=[AsyncioIntegration()],
    )
    transport = httpx.ASGITransport(app, raise_app_exceptions=False)
    async with httpx.AsyncClient(transport=transport, base_url="http://a") as web:
        statuses = []
        for is_fraud in False, True, False:
            statuses.append((await web.post(f"/?is_fraud={is_fraud}")).status_code)

    declined.set()
    outcomes = await asyncio.gather(*charges, return_exceptions=True)
    await engine.dispose()
    sentry_sdk.flush()
    print(json.dumps({
        "statuses": statuses,
        "charges": [type(outcome).__name__ for outcome in outcomes],
        "connections": len(backends),
        "reported": sorted({event["exception"]["values"][-1]["type"] for event in events}),
    }))

asyncio.run(main())
"""

SCRIPT = """
import sys

with open_pool(sys.argv[1]) as pool:
    for _ in range(3):
        withdraw(pool, int(sys.argv[2]), 10)
    print(get_balance(pool, int(sys.argv[2])))
"""


def test_fastapi_with_sqlalchemy_and_sentry(account):
    output, _ = rig.run_python(BANK, account.url, str(account.id))
    assert json.loads(output) == {
        "statuses": [200, 500, 200],
        "charges": ["NoneType", "FenceError", "NoneType"],
        "connections": 1,
        "reported": ["FenceError", "PermissionError"],
    }
    assert account.balance == 80


@pytest.mark.parametrize("database", ["sqlite"])
def test_script_on_sqlite(account):
    program = recipes.source("sqlite_file.py") + SCRIPT
    path = account.url.removeprefix("sqlite:///")
    assert rig.run_python(program, path, str(account.id)) == ("70\n", "")
    assert account.balance == 70
