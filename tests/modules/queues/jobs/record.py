"""Records the keys of all shops, so that CI can test the decoders without the libraries.

pip install --no-deps arq && pip install saq taskiq-redis    # arq asks for an older redis-py
python -m tests.modules.queues.jobs.record
"""

import base64
import json
import re
import socket
import tempfile
import time
import zlib
from pathlib import Path

from ironkv.cli.offline import key_listing
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.testing import Cluster
from tests.modules.queues.jobs.stored import RECORDING
from tests.support.real_jobs import SHOPS, run_shop


def anonymous(word: bytes) -> bytes:
    """Remove the paths and the name of this machine, also from a compressed traceback."""
    if word.startswith(b"eJ"):
        return base64.b64encode(zlib.compress(anonymous(zlib.decompress(base64.b64decode(word)))))
    word = re.sub(rb'(?<="error_backtrace":")[^"]+', lambda it: anonymous(it[0].replace(b"\\n", b"")), word)
    word = re.sub(rb"(?<=[\" (])(?:file://)?/(?:[\w.-]+/){2,}", b"", word)
    return re.sub(rb"\b%b\b" % re.escape(socket.gethostname().encode()), b"host", word)


def main() -> None:
    with tempfile.TemporaryDirectory() as folder, Cluster(1, parent=Path(folder)) as cluster:
        (node,) = cluster.nodes
        for library in sorted(SHOPS, key=lambda each: each == "Sidekiq"):  # its process expires in a minute
            run_shop(library, node.port)
        with node.connect() as client:  # a stream is recorded as one dump, which `anonymous` cannot change
            client.call("SELECT", SHOPS["RQ"].place.db)
            for key in client.call("KEYS", "rq:results:*"):
                ((entry_id, fields),) = client.call("XRANGE", key, "-", "+")
                client.call("DEL", key)
                client.call("XADD", key, entry_id, *map(anonymous, fields))
        now_ms = int(time.time() * 1000)
        cluster.stop()
        with OfflineNode(node.data_dir) as source:
            keyspace = source.state(source.last).keyspace
    lines = [
        json.dumps([key.database, *(anonymous(word).decode("latin-1") for word in command)])
        for key in key_listing.keys(keyspace)
        for command in key_listing.commands(key)
    ]
    RECORDING.write_text(f'{{"now_ms": {now_ms}, "commands": [\n{",\n".join(lines)}\n]}}\n')


if __name__ == "__main__":
    main()
