"""A program that succeeds only if the archive at the URL in its argument holds no cluster.

It runs before a cluster is founded, and prints the reason for a failure. It is a program of its own, so
that a node never loads the library for object stores.
"""

import sys

from ironkv import exit_status
from ironkv.errors import FatalError
from ironkv.modules.archive.store.bucket import Bucket, Missing
from ironkv.modules.archive.store.catalog import DESCRIPTION


def main(url: str) -> int:
    try:
        names = Bucket(url).sizes()
    except Missing:
        return 0
    except (OSError, FatalError) as error:
        print(f"the archive may hold this cluster's data, but cannot be read: {error}")
        return exit_status.UNAVAILABLE
    if any(name.rpartition("/")[2] == DESCRIPTION for name in names):
        print(f"the archive {url} holds a cluster: restore it with `ironkv restore`, or choose another URL")
        return exit_status.FAILED
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
