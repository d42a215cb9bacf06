"""Starts a fencelock server for each run of pytest, and points every client at it.

Save this as pytest_member.py, and have pytest load it first, in pyproject.toml:

    [tool.pytest]
    pythonpath = ["."]
    addopts = ["-p", "pytest_member"]

It also works as the top of conftest.py, unless a plugin such as pytest-django imports your
application earlier. With xdist, each worker gets a server of its own.

A Client reads its variables when it is made, which is often at an import. A fixture would
come too late for that, so all of this happens when the file is loaded.
"""

import atexit
import contextlib
import os
import socket
import subprocess
import sys
import tempfile
import threading

import pytest

if "fencelock" in sys.modules:
    raise pytest.UsageError(
        f"fencelock was imported before {__file__}, so a Client may already lead to a real"
        " cluster. Save that file as pytest_member.py, and load it with -p pytest_member"
    )

# Neither the tests nor their server may get the shell's cluster, login or other settings.
for variable in list(os.environ):
    if variable.startswith("FENCELOCK_"):
        del os.environ[variable]

# An empty variable counts as unset, and keeps load_dotenv from bringing it back.
for variable in "CACERT CERT KEY USER PASSWORD JWT_FILE NAMESPACE".split():
    os.environ[f"FENCELOCK_CLIENT_{variable}"] = ""
os.environ["FENCELOCK_CONFIG"] = os.environ["FENCELOCK_TLS_DIR"] = ""


def start_member(cleanup):
    # Find three free ports.
    listeners = [socket.create_server(("127.0.0.1", 0)) for _ in range(3)]
    client, peer, http = [
        f"127.0.0.1:{listener.getsockname()[1]}" for listener in listeners
    ]
    for listener in listeners:
        listener.close()

    command = [
        "fencelock",
        "server",
        f"--data-dir={cleanup.enter_context(tempfile.TemporaryDirectory())}",
        "--listen-metrics=off",
        f"--listen-client={client}",
        f"--listen-peer={peer}",
        f"--listen-http={http}",
    ]
    member = subprocess.Popen(command, stderr=subprocess.PIPE, text=True)
    cleanup.enter_context(member)
    cleanup.callback(member.kill)

    log = ""
    for line in member.stderr:
        log += line
        if line.startswith("ready"):
            break
    else:
        raise pytest.UsageError(f"the fencelock server did not start:\n{log}")
    threading.Thread(target=member.stderr.read, daemon=True).start()

    os.environ["FENCELOCK_HTTP"] = f"http://{http}"
    os.environ["FENCELOCK_CLIENT_ENDPOINTS"] = client  # for the command line


at_exit = contextlib.ExitStack()
atexit.register(at_exit.close)
start_member(at_exit)
