"""A logout ends every login of its browser tab, although each node's console has a storage of its own."""

import pytest

from tests.support.web_console import cluster as cluster
from tests.support.web_console import url
from tests.web.conftest import TOKEN

pytestmark = pytest.mark.system


def shown(page, node):
    """Wait until the node's console shows its login form or its content, and return which."""
    part = "document.querySelector('#login:not([hidden]), #content:not([hidden])')?.id"
    return page.wait(f"location.port === '{node.settings.http_port}' && {part}")


@pytest.mark.parametrize("way_back", ["history", "address", "another page"])
def test_a_logout_ends_the_login_at_another_node(page, cluster, way_back):
    first, second, _ = cluster.nodes
    page.log_in(url(first, "/shell"), TOKEN)
    page.do("Page.navigate", url=url(second))
    assert shown(page, second) == "login"
    page.enter("#token", TOKEN)
    page.click("#login button")
    page.click("#logout")
    page.find("#login")
    if way_back == "another page":  # it runs none of the console's scripts, but shares its storage
        page.open(url(first, "/livez"))
    elif way_back == "address":
        page.open(url(first, "/shell"))
        assert shown(page, first) == "login"
    else:
        page.look("history.back()")
        page.wait(f"location.port === '{first.settings.http_port}'")
        page.find("#login")
    assert page.look("sessionStorage.length") == 0


def test_a_reload_keeps_the_login(page, node):
    page.log_in(url(node), TOKEN)
    page.look("window.isOld = true")
    page.do("Page.reload")
    page.wait("!window.isOld")
    assert shown(page, node) == "content"
