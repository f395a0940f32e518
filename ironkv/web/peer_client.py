"""HTTP client for the other nodes, used by the console."""

import json
import os
import ssl
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

import aiohttp

from ironkv.system.tls import verifying_context

PEER_S: Final = 1.0
"""Timeout for the answer of another node, in seconds."""
PEER_BYTES: Final = 8 << 20
"""Maximum bytes of an answer."""


class _Question(NamedTuple):
    path: str
    body: object
    timeout: aiohttp.ClientTimeout


class PeerClient:
    """HTTP client: asks other nodes with this node's token, which all nodes share."""

    def __init__(self, tokens: Sequence[str], authority: str | None = None) -> None:
        """Prepare the client.

        `tokens` has the current HTTP token, and then the previous one for nodes that do not know the current
        one yet. `authority` is the CA file for TLS, "" for the system's CA files, or None for plain HTTP.
        """
        self._tokens = tokens
        """The current token, and the previous one for nodes that do not know the current one yet."""
        self._context: ssl.SSLContext | None = None
        if authority is not None:
            self._context = verifying_context(authority)
        self._session: aiohttp.ClientSession | None = None
        self._certified: dict[str, str] = {}
        """Certificate name that last matched, by node id."""

    def use_context(self, context: ssl.SSLContext) -> None:
        """Make new connections with this TLS context."""
        self._context = context

    async def close(self) -> None:
        if self._session is not None:
            await self._session.close()

    async def ask(
        self,
        node: str,
        host: str,
        port: int,
        path: str = "/api/node",
        body: object = None,
        timeout_s: float = PEER_S,
    ) -> Mapping[str, Any]:
        """Return the answer of another node, or `{"error": reason}`. With a `body`, send a POST request."""
        if not port:
            return {"error": "it has no HTTP port (http.enabled)"}
        question = _Question(path, body, aiohttp.ClientTimeout(total=timeout_s))
        try:
            if self._context is None:
                return await self._get(question, host, port)
            return await self._get_certified(question, node, host, port)
        except aiohttp.ClientSSLError as error:  # its number is not that of a system call
            return {"error": str(error)}
        except aiohttp.ClientConnectorError as error:
            number = error.errno or 0  # negative if the name of the host is unknown
            return {"error": os.strerror(number) if number > 0 else str(error)}
        except (aiohttp.ClientError, OSError, TimeoutError, ValueError) as error:
            return {"error": str(error) or "no answer"}

    async def _get_certified(self, question: _Question, node: str, host: str, port: int) -> Mapping[str, Any]:
        """Send a request over TLS, and accept a certificate for either the node's host or its id.

        The certificate must be checked, because the request contains the token, which only the cluster's
        nodes may see.
        """
        refused: aiohttp.ClientConnectorCertificateError | None = None
        for name in dict.fromkeys([self._certified.get(node, host), host, node]):
            try:
                found = await self._get(question, host, port, name)
            except aiohttp.ClientConnectorCertificateError as error:
                refused = error
            else:
                self._certified[node] = name
                return found
        assert refused is not None
        raise refused

    async def _get(
        self, question: _Question, host: str, port: int, name: str | None = None, attempt: int = 0
    ) -> Mapping[str, Any]:
        if self._session is None:
            self._session = aiohttp.ClientSession(trust_env=False, auto_decompress=False)
        where = f"[{host}]" if ":" in host else host
        scheme = "http" if self._context is None else "https"
        async with self._session.request(
            "GET" if question.body is None else "POST",
            f"{scheme}://{where}:{port}{question.path}",
            json=question.body,
            timeout=question.timeout,
            headers={"Authorization": f"Bearer {self._tokens[attempt]}"} if self._tokens else {},
            allow_redirects=False,
            ssl=self._context or True,
            server_hostname=name,
        ) as answer:
            if answer.status == 401 and attempt + 1 < len(self._tokens):
                return await self._get(question, host, port, name, attempt + 1)
            if answer.status != 200:
                return {"error": f"its HTTP port returned status {answer.status}"}
            body = await answer.content.read(PEER_BYTES)
            while not answer.content.at_eof() and len(body) < PEER_BYTES:
                body += await answer.content.read(PEER_BYTES - len(body))
            return dict(json.loads(body))
