"""The fixture for pytest keeps a project's tests away from the cluster of the shell."""

import os
import pathlib
import sys

import pytest
import rig
from recipes import source

APPLICATION = "import fencelock\nclient = fencelock.Client()\n"
TEST = """
import os, subprocess, wallet

def test_reset():
    name = os.environ["WALLET"]
    wallet.client.update(name, lambda tx: tx.put("balance", "0"), timeout=60)
    get = ["fencelock", "kv", "get", name, "balance", "--peek", "--request-timeout=60s"]
    assert subprocess.check_output(get).strip() == b"0"
"""


@pytest.fixture
def project(tmp_path, monkeypatch, name):
    (tmp_path / "wallet.py").write_text(APPLICATION)
    (tmp_path / "test_wallet.py").write_text(TEST)
    monkeypatch.setenv("WALLET", name)
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.delenv("PYTEST_ADDOPTS", raising=False)
    return tmp_path


def run_pytest(project: pathlib.Path, *arguments):
    return rig.run([sys.executable, "-m", "pytest", *arguments], cwd=project)


def test_application_that_conftest_imports(project, client, name):
    (project / "conftest.py").write_text(source("pytest_member.py") + "import wallet\n")
    assert "1 passed" in run_pytest(project)
    assert client.peek(name, "balance") is None


def test_application_that_a_plugin_imports(project, client, name, monkeypatch):
    fixture = source("pytest_member.py")
    settings = fixture[fixture.index("[tool.pytest]") : fixture.index("\nIt also")]
    (project / "pytest_member.py").write_text(fixture)
    (project / "pyproject.toml").write_text(settings)
    monkeypatch.setenv("PYTEST_PLUGINS", "wallet")  # as early as pytest-django

    with monkeypatch.context() as shell:
        for variable in "TLS_DIR", "CONFIG", "CLIENT_JWT_FILE", "SERVER_QUOTA":
            shell.setenv(f"FENCELOCK_{variable}", os.devnull + "/missing")
        shell.setenv("FENCELOCK_CLIENT_USER", "ann")
        assert "1 passed" in run_pytest(project)
    assert client.peek(name, "balance") is None


def test_fixture_that_comes_too_late(project, client, name, monkeypatch):
    (project / "conftest.py").write_text(source("pytest_member.py"))
    monkeypatch.setenv("PYTEST_PLUGINS", "wallet")

    with pytest.raises(AssertionError, match="load it with -p pytest_member"):
        run_pytest(project, "-o", "pythonpath=.")
    assert client.peek(name, "balance") is None
