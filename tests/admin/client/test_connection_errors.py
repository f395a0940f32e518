"""Failures of connections: their messages, and their effect on other connections of the same thread."""

import contextlib
import socket
import ssl
import time
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import pytest
import trustme

from ironkv.admin.client.access import Access, Unreachable
from ironkv.admin.client.connection import Client, ErrorReply


@pytest.mark.system
def test_a_certificate_for_another_name_is_reported_in_plain_words() -> None:
    authority = trustme.CA()
    of_server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("elsewhere").configure_cert(of_server)
    of_client = ssl.create_default_context()
    of_client.check_hostname = False
    authority.configure_trust(of_client)
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as pool:
        accepted = pool.submit(lambda: of_server.wrap_socket(listener.accept()[0], server_side=True))
        with pytest.raises(Unreachable, match=r"\d: the certificate is not for 127\.0\.0\.1$"):
            Access(*listener.getsockname(), context=of_client, checks_name=True).connect()
        with contextlib.suppress(OSError):
            accepted.result().close()


def test_a_login_at_a_full_node_reports_maxclients() -> None:
    def replying(reply: bytes) -> Client:
        return Client("", 0, connected=mock.Mock(recv=mock.Mock(return_value=reply)))

    replying(b"-ERR AUTH <password> called without any password configured\r\n").authenticate("secret")
    with pytest.raises(ErrorReply, match="max number of clients reached"):
        replying(b"-ERR max number of clients reached\r\n").authenticate("secret")


@pytest.mark.system
def test_the_broken_pipe_of_another_connection_does_not_fail_a_read() -> None:
    """Only Python 3.13 and later keep that error, and only with OpenSSL 3.4 or later."""
    authority = trustme.CA()
    of_server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(of_server)
    of_client = ssl.create_default_context()
    authority.configure_trust(of_client)

    def serve() -> None:
        of_server.wrap_socket(listener.accept()[0], server_side=True).close()
        with of_server.wrap_socket(listener.accept()[0], server_side=True) as connection:
            while connection.recv(100):
                time.sleep(0.1)  # the error shows only in a read that has to wait
                connection.sendall(b"+PONG\r\n")

    def greet() -> Client:
        client = Client(*listener.getsockname(), context=of_client)
        client.call("PING")
        return client

    def write_until_it_fails(client: Client) -> None:
        while True:
            client.send(["PING"])

    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(2) as pool:
        pool.submit(serve)
        with Client(*listener.getsockname(), context=of_client) as closed:
            for _ in range(2):  # the first failure may be a reset
                with pytest.raises((ConnectionError, ssl.SSLError)):
                    write_until_it_fails(closed)
        with pool.submit(greet).result() as healthy:
            assert healthy.call("PING") == "PONG"


def test_a_large_request_does_not_time_out_on_a_slow_link() -> None:
    sent = bytearray()

    def sendall(data: bytes) -> None:
        if len(data) / 50_000 > 10.0:  # seconds at 50 kB/s
            raise TimeoutError
        sent.extend(data)

    request = bytes(range(256)) * 8_000
    Client("", 0, timeout=10.0, connected=mock.Mock(sendall=sendall)).send_raw(request)
    assert sent == request
