"""Finds out whether a bucket with versioning ever removes the objects that the uploader deletes.

In such a bucket, a delete only hides the object behind a *delete marker*. Without a lifecycle rule, no space
is ever freed, and each listing must pass over up to 86,400 more markers every day.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from http.client import HTTPException
from typing import Final
from urllib.error import HTTPError
from urllib.parse import unquote, urlsplit
from urllib.request import urlopen
from xml.etree import ElementTree

from ironkv.modules.archive.store.bucket import SILENCE_TIMEOUT, Bucket, BucketError
from ironkv.modules.archive.store.catalog import DESCRIPTION
from ironkv.modules.archive.store.encryption import optional
from ironkv.system.tls import verifying_context

GUIDE: Final = "docs/backup.md#buckets-with-versioning"
_ENDPOINT: Final = "AWS_ENDPOINT_URL_S3"
"""The variable that overrides every other way to set an endpoint."""


def is_versioned(bucket: Bucket) -> bool:
    """Return whether the store is known to keep old versions. Google reports a version for every bucket."""
    try:
        return bucket.url.startswith(("s3:", "az:")) and bucket.version_of(DESCRIPTION) not in (None, "null")
    except BucketError:
        return False


def removes_old_versions(bucket: Bucket) -> bool | None:
    """Return whether rules remove old versions and delete markers, or None if the store does not tell."""
    rules = _read_rules(bucket) if bucket.url.startswith("s3:") else None
    if rules is None:
        return None
    folder = unquote(urlsplit(f"{bucket.url}/").path).removeprefix("/")
    active = [rule for rule in rules if _applies(rule, folder)]
    has_versions = any(rule.find("{*}NoncurrentVersionExpiration") is not None for rule in active)
    has_markers = any(rule.findtext(".//{*}ExpiredObjectDeleteMarker") == "true" for rule in active)
    return has_versions and has_markers


def _applies(rule: ElementTree.Element, folder: str) -> bool:
    """Return whether a rule is enabled for all objects in a folder. They have no tags."""
    is_covered = folder.startswith(rule.findtext(".//{*}Prefix") or "")
    return rule.findtext("{*}Status") == "Enabled" and is_covered and rule.find(".//{*}Tag/{*}Key") is None


def _read_rules(bucket: Bucket) -> list[ElementTree.Element] | None:
    try:
        timeout_s = SILENCE_TIMEOUT.total_seconds()
        with urlopen(_url_of_rules(bucket), timeout=timeout_s, context=verifying_context(None)) as reply:
            document = ElementTree.parse(reply).getroot()
    except HTTPError as error:
        with error:
            return [] if b"NoSuchLifecycleConfiguration" in error.read() else None
    except OSError, HTTPException, ElementTree.ParseError, optional("obstore").exceptions.BaseError:
        return None
    return document.findall("{*}Rule") if document.tag.endswith("LifecycleConfiguration") else None


def _url_of_rules(bucket: Bucket) -> str:
    """Return a signed URL of the bucket's lifecycle configuration.

    obstore has no call for that request, but only obstore knows the credentials of a machine's role. It signs
    the endpoint followed by an object's name. So the endpoint here ends in a query, and the name becomes the
    value of a parameter that stores ignore.
    """
    root = f"s3://{urlsplit(bucket.url).netloc}"
    endpoint = _signed(root).partition(f"/{DESCRIPTION}?")[0]
    with _using_endpoint(f"{endpoint}?lifecycle=&x-id="):
        return _signed(root, virtual_hosted_style_request=True)


def _signed(url: str, **config: object) -> str:
    store = optional("obstore.store").from_url(url, **config)
    return str(optional("obstore").sign(store, "GET", DESCRIPTION, timedelta(minutes=5)))


@contextmanager
def _using_endpoint(endpoint: str) -> Iterator[None]:
    """Change the endpoint for the whole process. No other thread may open a bucket in that time."""
    before = os.environ.get(_ENDPOINT)
    os.environ[_ENDPOINT] = endpoint
    try:
        yield
    finally:
        del os.environ[_ENDPOINT]
        if before is not None:
            os.environ[_ENDPOINT] = before
