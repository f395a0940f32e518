"""The web console in a browser, and requests that block its node."""

import pytest

from ironkv.admin.client.connection import maps
from ironkv.testing import Cluster, Node, wait_for
from ironkv.web import command_runner
from tests.web.chromium import Page
from tests.web.conftest import settled

MARKUP = "<img src=x onerror=alert(1)>"


def wait_for_blocked(client, count):
    """Wait for a number of blocked clients, but not until the console itself gives up."""
    wanted = f"blocked_clients:{count}\r".encode()
    timeout = command_runner.TIMEOUT_S / 2
    wait_for(lambda: wanted in client.call("INFO", "clients"), f"{count} clients are blocked", timeout)


def wait_until_missed(asked, down):
    def is_missed():
        members = maps(client.call("RAFT", "MEMBERS"))
        return not next(each["online"] for each in members if each["id"] == down.id)

    with asked.connect() as client:
        wait_for(is_missed, f"{asked.id} has lost its connection to {down.id}")


@pytest.fixture
def cluster(with_token: Cluster) -> Cluster:
    return settled(with_token)


def url(node: Node, address: str = "/") -> str:
    return f"http://127.0.0.1:{node.settings.http_port}{address}"


def confirm(page: Page) -> None:
    """Submit the open dialog, and wait until it has succeeded."""
    page.click("dialog [value=yes]")
    page.wait("!document.querySelector('dialog')")


def run(page: Page, line: str, reply: str) -> None:
    page.enter("#line", line)
    page.click("#command button")
    page.find("#output > :last-child", line + reply)
