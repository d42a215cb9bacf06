"""Which certificates the client accepts, and what it says about a file that ssl refuses."""

import contextlib
import pathlib
import re
import socket
import ssl
import subprocess

import pytest
import rig

import fencelock


def create(folder, name, *arguments):
    """Create NAME.pem and NAME.key with openssl's defaults, which set no key usage."""
    command = ["openssl", "req", "-x509", "-noenc", "-subj", f"/CN={name}"]
    command += ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"]
    command += ["-out", f"{name}.pem", "-keyout", f"{name}.key", *arguments]
    subprocess.run(command, cwd=folder, check=True, capture_output=True)


@pytest.fixture
def files(tmp_path, monkeypatch):
    """The client's files, by the ends of their variables."""
    create(tmp_path, "ca")
    create(tmp_path, "stranger")
    signed = "-CA", "ca.pem", "-CAkey", "ca.key"
    create(tmp_path, "server", *signed, "-addext", "subjectAltName=DNS:member")
    create(tmp_path, "ann", *signed)

    names = {"CACERT": "ca.pem", "CERT": "ann.pem", "KEY": "ann.key"}
    for variable, name in names.items():
        monkeypatch.setenv(f"FENCELOCK_CLIENT_{variable}", str(tmp_path / name))
    return {variable: tmp_path / name for variable, name in names.items()}


def shake_hands(folder: pathlib.Path, threads, host):
    """Connect a new client's context to a server with the certificate of "member"."""
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain(folder / "server.pem", folder / "server.key")
    context = fencelock.Client("https://member")._settings.ssl_context()

    def serve():
        with contextlib.suppress(OSError):
            server.wrap_socket(theirs, server_side=True).close()

    ours, theirs = socket.socketpair()
    ours.settimeout(rig.TIMEOUT)
    threads.submit(serve)
    with context.wrap_socket(ours, server_hostname=host) as connection:
        return connection.getpeercert()["subjectAltName"]


def test_ca_from_plain_openssl(files, tmp_path, threads, monkeypatch):
    assert shake_hands(tmp_path, threads, "member") == (("DNS", "member"),)

    with pytest.raises(ssl.SSLCertVerificationError, match="Hostname mismatch"):
        shake_hands(tmp_path, threads, "another")

    monkeypatch.setenv("FENCELOCK_CLIENT_CACERT", str(tmp_path / "stranger.pem"))
    with pytest.raises(ssl.SSLCertVerificationError, match="issuer"):
        shake_hands(tmp_path, threads, "member")


def test_files_in_utf_8_with_a_byte_order_mark(files, tmp_path, threads):
    for file in files.values():
        file.write_text(file.read_text(), "utf-8-sig", newline="\r\n")
    assert shake_hands(tmp_path, threads, "member")


@pytest.mark.parametrize("variable", ["CACERT", "CERT", "KEY"])
def test_refused_file_is_named(files, variable):
    file = files[variable]
    text = "\ufeff" + file.read_text()
    for content, cause in [
        (text.encode("utf-16-le"), " is in UTF-16.*save it as UTF-8"),
        (text.encode("utf-16-be"), " is in UTF-16.*save it as UTF-8"),
        (b"\n" + text.encode(), ".* in PEM.*without a byte order mark"),
    ]:
        file.write_bytes(content)
        with pytest.raises(fencelock.TLSError, match=re.escape(str(file)) + cause):
            fencelock.Client("https://member")


def test_key_of_another_certificate(files, tmp_path):
    files["KEY"].write_text((tmp_path / "stranger.key").read_text())
    with pytest.raises(fencelock.TLSError, match="ann.pem with .*ann.key.*its own key"):
        fencelock.Client("https://member")
