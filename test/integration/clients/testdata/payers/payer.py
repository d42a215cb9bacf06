"""Python's payer, which --asyncio makes async. ledger_payer_test.go describes it."""

import asyncio
import sys

import fencelock

client = fencelock.Client(sys.argv[-2], ttl=int(sys.argv[-1]))

FAILURES = {
    fencelock.IDReusedError: "reused",
    fencelock.UncertainError: "uncertain",
    fencelock.DeniedError: "refused",  # from the test's proxy
    fencelock.LostError: "lost",
    fencelock.StaleError: "lost",
    fencelock.LockedError: "unavailable",
    fencelock.UnavailableError: "unavailable",
}


class Payment:
    def __init__(self, method, request_id, source, target, amount, call):
        self.once = method == "once"
        self.names = [source, target]
        self.amount = int(amount)
        self.call = call
        self.runs = 0
        self.request = fencelock.Request(
            id=request_id,
            lock=source,
            input=f"{target} {amount}".encode(),
            remember=3600,
        )

    def send(self):
        def transfer(txs):
            balances = [txs.of(name).get("balance") for name in self.names]
            if self.is_first_run():
                pause()
            return self.book(txs, *balances)

        if not self.once:
            result = client.update_all(self.names, transfer, timeout=30)
            return f"ok {result} {self.runs}"
        outcome = client.update_once(self.names, self.request, transfer, timeout=30)
        return self.describe(outcome)

    async def send_async(self):
        async def transfer(txs):
            balances = [await txs.of(name).get("balance") for name in self.names]
            if self.is_first_run():
                await asyncio.to_thread(pause)
            return self.book(txs, *balances)

        if not self.once:
            result = await client.update_all_async(self.names, transfer, timeout=30)
            return f"ok {result} {self.runs}"
        outcome = await client.update_once_async(
            self.names, self.request, transfer, timeout=30
        )
        return self.describe(outcome)

    def is_first_run(self):
        self.runs += 1
        return self.runs == 1

    def book(self, txs, source_balance, target_balance):
        if int(source_balance) < self.amount:
            return f"declined-{self.call}"

        result = f"paid-{self.call}"
        source, target = map(txs.of, self.names)
        source.put("balance", str(int(source_balance) - self.amount))
        source.put(f"paid/{self.request.id}", result)
        target.put("balance", str(int(target_balance) + self.amount))
        return result

    def describe(self, outcome):
        word = "repeat" if outcome.repeat else "ok"
        return f"{word} {outcome.result.decode()} {self.runs}"


def pause():
    print("read", flush=True)
    input()


def next_payment():
    for line in sys.stdin:
        if line != "continue\n":
            return Payment(*line.split())
    return None


def failure(error):
    return next(word for kind, word in FAILURES.items() if isinstance(error, kind))


def serve():
    while payment := next_payment():
        try:
            print(payment.send(), flush=True)
        except tuple(FAILURES) as error:
            print(failure(error), flush=True)


async def serve_async():
    while payment := await asyncio.to_thread(next_payment):
        try:
            print(await payment.send_async(), flush=True)
        except tuple(FAILURES) as error:
            print(failure(error), flush=True)


if "--asyncio" in sys.argv:
    asyncio.run(serve_async())
else:
    serve()
