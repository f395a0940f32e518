"""Programs that `test_production.py` runs on the operator's computer, which has a network of its own.

python -m tests.guides.desk bucket HOST FILE   serves a bucket, and writes its credentials into FILE
python -m tests.guides.desk console URL FILE   waits for three healthy nodes; FILE has the token
"""

import signal
import sys
from pathlib import Path

from tests.modules.archive.s3 import S3Server
from tests.web.chromium import Page


def serve_bucket(host: str, credentials: Path) -> None:
    with S3Server(Path("/var/lib/bucket"), host) as server:
        credentials.write_text(
            "".join(f"export {name}={each}\n" for name, each in server.environment.items())
        )
        signal.pause()


def check_console(url: str, token: Path) -> None:
    with Page() as page:
        page.do("Security.setIgnoreCertificateErrors", ignore=True)
        page.log_in(url, token.read_text().strip())
        roles = "[...document.querySelectorAll('.node')].map((it) => it.dataset.role).sort().join()"
        page.wait(f"{roles} === 'follower,follower,leader' && !document.querySelector('.node .reason')")


if __name__ == "__main__":
    {"bucket": serve_bucket, "console": check_console}[sys.argv[1]](sys.argv[2], Path(sys.argv[3]))
