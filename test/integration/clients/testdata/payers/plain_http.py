"""A payer that uses the HTTP API without a library. ledger_payer_test.go describes it.

Each payment has a session of its own, which outlasts it without a renewal.
"""

import base64
import http.client
import itertools
import json
import os
import ssl
import sys
import time

TLS = ssl.create_default_context(cafile=os.environ["FENCELOCK_CLIENT_CACERT"])
LOGIN = "{FENCELOCK_CLIENT_USER}:{FENCELOCK_CLIENT_PASSWORD}".format_map(os.environ)
MEMBERS = [
    http.client.HTTPSConnection(url.removeprefix("https://"), context=TLS)
    for url in sys.argv[1].split(",")
]


class PaymentError(Exception):
    """Its text is the payer's answer."""


class ConflictError(Exception):
    """Nothing was applied, and the payment has to be run again under the locks."""


def encode(text):
    return base64.b64encode(text.encode()).decode()


def decode(text):
    return base64.b64decode(text).decode()


def send(method, path, body=None, timeout=1):
    """Repeat a request until it is answered. Return the status and the body."""
    headers = {"Authorization": f"Basic {encode(LOGIN)}"}
    if body is not None:
        headers["Content-Type"] = "application/json"
        body = json.dumps(body).encode()

    while True:
        member = MEMBERS[0]
        try:
            if member.sock is None:
                member.connect()
            member.sock.settimeout(timeout)
            member.request(method, f"/v1/{path}", body, headers)
            response = member.getresponse()
            answer = response.read()
            if response.status < 500:
                return response.status, json.loads(answer or "{}")
        except TimeoutError:
            timeout *= 2
        except (OSError, http.client.HTTPException):
            pass
        member.close()
        MEMBERS.append(MEMBERS.pop(0))
        time.sleep(0.01)


def check(status, answer, failures):
    """Return the body of a success."""
    if status == 412:
        raise ConflictError
    if status >= 300:
        raise PaymentError(failures.get(status, f"failed {status} {answer}"))
    return answer


class Payment:
    def __init__(self, method, request_id, source, target, amount, call):
        self.id = request_id
        self.names = [source, target]
        self.amount = int(amount)
        self.call = call
        self.runs = 0
        self.session = None
        self.numbers = itertools.count(1)
        self.once = None
        if method == "once":
            self.once = {
                "lock": source,
                "id": request_id,
                "input": encode(f"{target} {amount}"),
                "remember": 3600,
            }

    def pay(self):
        try:
            try:
                return self.run([{"lock": name} for name in self.names])
            except ConflictError:
                held = {name: self.acquire(name) for name in sorted(self.names)}
                return self.run([{"sequencer": held[name]} for name in self.names])
        except PaymentError as error:
            return str(error)
        finally:
            if self.session:
                send("DELETE", f"sessions/{self.session}")

    def run(self, locks):
        read = {"locks": locks, "get": {"lock": self.names[0], "key": "balance"}}
        if self.once:
            read["once"] = self.once
        seen = check(*send("POST", "update/read", read), {409: "lost", 422: "reused"})
        if "result" in seen:
            return f"repeat {decode(seen['result'])} {self.runs}"

        self.runs += 1
        if self.runs == 1:
            print("read", flush=True)
            input()

        source, target = (int(decode(seen["values"][name])) for name in self.names)
        result = f"declined-{self.call}"
        if source >= self.amount:
            result = f"paid-{self.call}"
            locks[0]["changes"] = [
                {"key": "balance", "value": encode(str(source - self.amount))},
                {"key": f"paid/{self.id}", "value": encode(result)},
            ]
            locks[1]["changes"] = [
                {"key": "balance", "value": encode(str(target + self.amount))}
            ]

        commit = {"locks": locks, "snapshot": seen["snapshot"]}
        if self.once:
            commit["once"] = {**self.once, "result": encode(result)}
        if self.once or source >= self.amount:
            # The test's proxy sends the 403, after it has kept an earlier attempt.
            failures = {403: "uncertain", 409: "lost", 410: "uncertain"}
            check(
                *send("POST", f"update/commit?{self.new_request()}", commit), failures
            )
        return f"ok {result} {self.runs}"

    def acquire(self, name):
        path = f"locks/{name}?{self.new_request()}&wait=20"
        failures = {409: "lost", 410: "lost", 423: "unavailable"}
        return check(*send("POST", path, timeout=25), failures)["sequencer"]

    def new_request(self):
        if not self.session:
            opened = check(*send("POST", "sessions?prefix=accounts/&ttl=60"), {})
            self.session = opened["session"]
        return f"session={self.session}&request={next(self.numbers)}"


for line in sys.stdin:
    if line != "continue\n":
        print(Payment(*line.split()).pay(), flush=True)
