"""The visitors of django_pages.py, who wait for each page for as long as it takes."""

import contextlib
import os
from http.client import HTTPConnection

import ledger


def visit(call: ledger.Call) -> None:
    with contextlib.closing(HTTPConnection("127.0.0.1", int(os.environ["SITE_PORT"]))) as site:
        site.request("GET", f"/{call.kind}/{call.number}")
        response = site.getresponse()
        response.read()
    if response.status != 200:
        raise RuntimeError(f"the page has the status {response.status}")


ledger.produce(visit)
