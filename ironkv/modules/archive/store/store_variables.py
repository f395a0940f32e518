"""Checks the environment variables from which obstore takes a store's endpoint and credentials.

obstore does not check them, and panics when it builds its first request from a malformed one.
"""

import os
import re
from typing import Final
from urllib.parse import urlsplit

ENDPOINTS: Final = {
    "s3": ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"),
    "gs": ("GOOGLE_BASE_URL",),
    "az": ("AZURE_STORAGE_ENDPOINT", "AZURE_ENDPOINT"),
}
WORDS: Final = {
    "s3": (
        "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "AWS_TOKEN", "AWS_REGION",
        "AWS_DEFAULT_REGION",
    ),
    "gs": (),
    "az": ("AZURE_STORAGE_ACCOUNT_NAME", "AZURE_STORAGE_ACCOUNT_KEY", "AZURE_STORAGE_TOKEN"),
}  # fmt: skip
"""Variables that become a part of a request's host, headers or signature, by the scheme of the store."""


def variables_problem(scheme: str) -> str:
    """Return what is wrong with a variable of this kind of store, or "". The text has no value in it."""
    for name in (*WORDS[scheme], *ENDPOINTS[scheme]):
        if re.search(r"[\x00-\x1f\x7f]", os.environ.get(name, "")):
            return (
                f"{name} contains a line break or another control character: set it again without one. "
                "`echo` adds a line break, and `printf %s` does not"
            )
    for name in ENDPOINTS[scheme]:
        if name in os.environ and not _is_endpoint(os.environ[name]):
            return f"{name} must be a URL that begins with https:// or http://, or must not be set"
    return ""


def allows_http(scheme: str) -> bool:
    """Return whether the operator has written the endpoint with http://."""
    return any(os.environ.get(name, "").lower().startswith("http://") for name in ENDPOINTS[scheme])


def _is_endpoint(text: str) -> bool:
    try:
        parts = urlsplit(text)
        has_address = bool(parts.hostname) and parts.port != 0
    except ValueError:
        return False
    return parts.scheme in ("http", "https") and has_address and not re.search(r"""[ "'<>]""", text)
