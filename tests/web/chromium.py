"""Headless Chromium, controlled over its DevTools protocol.

It does only what the console's tests need: open a page, evaluate JavaScript, click, take a screenshot. The
protocol: https://chromedevtools.github.io/devtools-protocol/
"""

import asyncio
import base64
import itertools
import json
import re
import shutil
import subprocess
import tempfile
import time
from pathlib import Path
from types import TracebackType
from typing import Any, Self

import aiohttp

from tests.programs import CHROMIUM

TIMEOUT_S = 60.0


class Page:
    """One tab in a Chromium process of its own. Use it in a `with` block, whose end stops Chromium."""

    def __init__(self) -> None:
        program = CHROMIUM.require()
        self._profile = tempfile.mkdtemp(prefix="ironkv-chromium-")
        self._process = subprocess.Popen(
            [
                program, "--headless=new", "--no-sandbox", "--disable-gpu", "--remote-debugging-port=0",
                "--disable-dev-shm-usage", "--no-first-run", "--disable-background-networking",
                "--disable-extensions", "--hide-scrollbars", f"--user-data-dir={self._profile}",
                # Otherwise each navigation starts a process, which costs more than the page.
                "--disable-site-isolation-trials", "--renderer-process-limit=1",
                "--disable-features=BackForwardCache,SpareRendererForSitePerProcess",
                "about:blank",
            ],
            stderr=subprocess.PIPE, stdout=subprocess.DEVNULL, stdin=subprocess.DEVNULL, text=True,
        )  # fmt: skip
        self._numbers = itertools.count(1)
        self._loop = asyncio.new_event_loop()
        self.problems: list[str] = []
        """Errors of the page, and what its security policy blocked."""
        try:
            self._loop.run_until_complete(self._attach())
            self._prepare()
        except BaseException:
            self.close()
            raise

    def _address(self) -> str:
        assert self._process.stderr is not None
        for line in self._process.stderr:
            if found := re.search(r"DevTools listening on (ws://\S+)", line):
                return found[1]
        raise AssertionError("Chromium did not start")

    async def _attach(self) -> None:
        address = self._address()
        self._session = aiohttp.ClientSession()
        self._socket = await self._session.ws_connect(address, max_msg_size=0)
        self._target = ""
        target = await self._send("Target.createTarget", url="about:blank")
        attached = await self._send("Target.attachToTarget", targetId=target["targetId"], flatten=True)
        self._target = attached["sessionId"]

    def _prepare(self) -> None:
        self.do("Page.enable")
        self.do("Runtime.enable")
        self.do("Log.enable")
        self.emulate()

    def emulate(
        self, width: int = 1280, height: int = 720, *, dark: bool = False, phone: bool = False
    ) -> None:
        """Set the size of the window and the colour scheme."""
        scheme = {"name": "prefers-color-scheme", "value": "dark" if dark else "light"}
        self.do("Emulation.setEmulatedMedia", features=[scheme])
        self.do(
            "Emulation.setDeviceMetricsOverride",
            width=width,
            height=height,
            deviceScaleFactor=1,
            mobile=phone,
        )

    async def _send(self, method: str, **params: Any) -> Any:
        number = next(self._numbers)
        message = {"id": number, "method": method, "params": params}
        if self._target:
            message["sessionId"] = self._target
        await self._socket.send_json(message)
        async with asyncio.timeout(TIMEOUT_S):
            while True:
                answer = await self._socket.receive_json()
                if answer.get("id") == number:
                    assert "error" not in answer, (method, answer)
                    return answer["result"]
                self._hear(answer)

    def _hear(self, event: dict[str, Any]) -> None:
        params = event.get("params", {})
        if event.get("method") == "Runtime.exceptionThrown":
            self.problems.append(str(params["exceptionDetails"].get("exception", {}).get("description")))
        if event.get("method") == "Log.entryAdded" and params["entry"]["level"] == "error":
            self.problems.append(f"{params['entry']['text']} {params['entry'].get('url', '')}")

    def do(self, method: str, **params: Any) -> Any:
        """Send a command of the protocol and return its result."""
        return self._loop.run_until_complete(self._send(method, **params))

    def open(self, url: str) -> None:
        """Load a page anew, also if only the fragment differs."""
        self.leave()
        self.do("Page.navigate", url=url)
        self.wait("location.href !== 'about:blank' && document.readyState === 'complete'")

    def leave(self) -> None:
        self.do("Page.navigate", url="about:blank")
        self.wait("location.href === 'about:blank'")

    def log_in(self, url: str, token: str) -> None:
        """Open the console, and enter the token if the page asks for it."""
        self.open(url)
        if self.wait("document.querySelector('#login:not([hidden]), #content:not([hidden])')?.id") == "login":
            self.enter("#token", token)
            self.click("#login button")
            self.find("#content")

    def find(self, selector: str, text: str = "", then: str = "") -> None:
        """Wait for a visible element that contains `text`, and run `then` on it (`it`) in the same turn."""
        self.wait(
            f"""(() => {{
              const it = [...document.querySelectorAll({json.dumps(selector)})].find((each) =>
                each.checkVisibility() && !each.disabled && each.textContent.includes({json.dumps(text)}));
              if (it) {{ {then} }}
              return Boolean(it);
            }})()"""
        )

    def click(self, selector: str, text: str = "") -> None:
        self.find(selector, text, "it.click()")

    def enter(self, selector: str, value: object) -> None:
        """Replace the content of an input, or choose an option."""
        events = "for (const name of ['input', 'change']) it.dispatchEvent(new Event(name))"
        self.find(selector, then=f"it.value = {json.dumps(str(value))}; {events}")

    def texts(self, selector: str) -> list[str]:
        """Return the texts of all elements that match now."""
        return list(
            self.look(f"[...document.querySelectorAll({json.dumps(selector)})].map((it) => it.textContent)")
        )

    def look(self, expression: str) -> Any:
        """Return the value of a JavaScript expression in the page."""
        result = self.do("Runtime.evaluate", expression=expression, awaitPromise=True, returnByValue=True)
        assert "exceptionDetails" not in result, result
        return result["result"].get("value")

    def wait(self, expression: str) -> Any:
        """Wait until the expression is true, and return its value."""
        deadline = time.monotonic() + TIMEOUT_S
        while not (value := self.look(expression)):
            assert time.monotonic() < deadline, f"never: {expression}\n{self.look('document.body.innerText')}"
            time.sleep(0.03)
        return value

    def picture(self, path: Path) -> None:
        """Save a screenshot of the window."""
        shot = self.do("Page.captureScreenshot", format="png")
        path.write_bytes(base64.b64decode(shot["data"]))

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        # Closing the session does not release the WebSocket's connection. The garbage collector would do so
        # during some later test, with a ResourceWarning that fails that test.
        if hasattr(self, "_socket"):
            self._loop.run_until_complete(self._socket.close())
        if hasattr(self, "_session"):
            self._loop.run_until_complete(self._session.close())
        self._process.kill()
        self._process.wait()
        if self._process.stderr is not None:
            self._process.stderr.close()
        self._loop.close()
        shutil.rmtree(self._profile, ignore_errors=True)
