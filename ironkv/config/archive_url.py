"""Checks and normalizes the URL of an archive, which is the place that continuous backups are uploaded to.

Nodes and uploaders identify an archive by its URL, so all of them must spell the URL in the same way.
"""

import re
from typing import Final
from urllib.parse import quote, unquote, urlsplit

SCHEMES: Final = ("s3", "gs", "az", "file")
SHARDS: Final = "shards/"
"""Folder with the archives of further shards (`modules.archive.store.shards`)."""


def is_url(text: str) -> bool:
    return re.match("[a-z0-9]+://", text) is not None


def normalized(url: str) -> str:
    """Return the canonical form of a URL: percent-encoded, and without a slash at its end.

    Raises ValueError for an invalid URL. The message does not repeat the URL, which may contain a password.
    """
    forms = "must be s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX or file:///PATH"
    try:
        parts = urlsplit(url)
    except ValueError:
        raise ValueError(forms) from None
    is_local = parts.scheme == "file"
    if parts.scheme not in SCHEMES or not is_url(url):
        raise ValueError(forms)
    if is_local and (parts.netloc or not parts.path.strip("/")):
        raise ValueError("must name an absolute path, as in file:///backups/shop")
    if "@" in parts.netloc or parts.query or parts.fragment:
        raise ValueError("must not contain credentials or options: these come from environment variables")
    if not is_local and not re.fullmatch(r"[\w.-]+", parts.netloc, re.ASCII):
        raise ValueError(forms)
    return f"{parts.scheme}://{parts.netloc}{quote(unquote(parts.path).rstrip('/'))}"


def folder_of(url: str, shard: str, cluster_id: str) -> str:
    """Return the URL of the archive of a shard other than the first, which lies below the cluster's `url`."""
    return f"{url}/{SHARDS}{shard}/{cluster_id}"
