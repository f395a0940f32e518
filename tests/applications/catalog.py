"""The applications, and their installation.

Those that only the nightly campaign runs are installed in build/applications. They cannot share the packages
of the suite, because arq needs an older redis-py.
"""

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Final, NamedTuple

ROOT: Final = Path(__file__).resolve().parents[2]
PROGRAMS: Final = Path(__file__).with_name("programs")
OWN: Final = ROOT / "build" / "applications"
OWN_PYTHON: Final = str(OWN / "venv" / "bin" / "python")
NODE_PATH: Final = f"{ROOT}/tests/clients/node/node_modules{os.pathsep}{OWN}/node_modules"

FROM_PYPI: Final = ("arq>=0.26,<1", "saq>=0.26,<1", "channels-redis>=4.2,<5")
FROM_NPM: Final = ("bull@4", "socket.io@4", "socket.io-client@4", "@socket.io/redis-adapter@8")
FROM_DEBIAN: Final = ("ruby-sidekiq", "php-cli", "php-redis")


class Application(NamedTuple):
    """Command lines of an application, which run in the folder of the programs."""

    producer: tuple[str, ...]
    worker: tuple[str, ...] = ()
    """Empty if the producer's process also carries out the jobs."""
    environment: Mapping[str, str] = {}


IN_SUITE: Final = {
    "BullMQ": Application(("node", "bullmq.cjs")),
    "Celery": Application(
        (sys.executable, "celery_jobs.py"), (sys.executable, "-m", "celery", "-A", "celery_jobs", "worker")
    ),
    "RQ": Application((sys.executable, "rq_jobs.py"), (sys.executable, "-m", "rq.cli", "worker")),
}
"""Applications whose packages the suite has anyway."""
JOB_QUEUES: Final = IN_SUITE | {
    "Dramatiq": Application(
        (sys.executable, "dramatiq_jobs.py"),
        (sys.executable, "-m", "dramatiq", "dramatiq_jobs", "--processes", "1", "--threads", "1"),
    ),
}
"""Applications whose workers must survive an outage. The suite has their packages, too."""


def section_of(page: str, heading: str) -> str:
    """Return the text below a heading of a page in docs/."""
    text = (ROOT / "docs" / page).read_text()
    return text.split(f"\n## {heading}\n")[1].split("\n## ")[0]


def code_of(page: str, heading: str) -> list[str]:
    """Return the blocks of code below a heading of a page in docs/."""
    return re.findall(r"^```\w+\n(.*?)^```", section_of(page, heading), re.MULTILINE | re.DOTALL)


def advice_for(subject: str) -> str:
    """Return the sections of docs/job-queues.md whose headings begin with `subject`, such as `RQ`."""
    text = (ROOT / "docs" / "job-queues.md").read_text()
    return "".join(re.findall(rf"^### {subject}\b.*?(?=^##|\Z)", text, re.MULTILINE | re.DOTALL))


def _code_for(subject: str) -> str:
    return "".join(re.findall(r"^```\w+\n(.*?)^```", advice_for(subject), re.MULTILINE | re.DOTALL))


def settings_for(subject: str) -> str:
    """Return all code in the sections of `advice_for`, as one program, without the part for web processes.

    A workload's workers share their environment, and so the variable WEB_PROCESS, with its producer.
    """
    return _code_for(subject).removeprefix("import os\n").partition('if "WEB_PROCESS"')[0]


CELERY_IN_THE_WEB: Final = _code_for("Celery")
"""Settings of Celery that also suit a process with the variable WEB_PROCESS."""

_IOREDIS, _NODE_REDIS, _COMMON = code_of("nodejs.md", "The file")
NODE_FILE_FOR: Final = {"ioredis": _IOREDIS + _COMMON, "node-redis": _NODE_REDIS + _COMMON}
"""The file `ironkv.mjs` of nodejs.md for each client library."""
_NODE_OPTIONS = re.findall(r"(?ms)^(?:const WAITING|export const workerOptions).*?^};", _IOREDIS + _COMMON)
OF_BULLMQ: Final = "\n".join(_NODE_OPTIONS).replace("export ", "")
"""The lines of the file for ioredis that define `queueOptions` and `workerOptions`, and need no package."""


def _django_settings() -> str:
    """Return the settings of django.md with whole URLs, which `ledger` points at one database."""
    code = re.sub(r'f"\{(\w+)\}/\d"', r"\1", code_of("django.md", "Settings")[0])
    return re.sub(r"redis://127.0.0.1:\d+", r"\g<0>/0", code)


DJANGO_SETTINGS: Final = _django_settings()
_OF_DJANGO: Final = DJANGO_SETTINGS + code_of("django.md", "Locks and rate limits")[0]
FROM_GUIDES: Final = {
    "BullMQ-guide": IN_SUITE["BullMQ"]._replace(environment={"SETTINGS": OF_BULLMQ}),
    "Celery-guide": IN_SUITE["Celery"]._replace(environment={"SETTINGS": settings_for("Celery")}),
    "RQ-guide": IN_SUITE["RQ"]._replace(environment={"SETTINGS": settings_for("RQ")}),
    "Django-guide": Application((sys.executable, "django_site.py"), (), {"SETTINGS": _OF_DJANGO}),
}
"""Applications with the settings of job-queues.md, django.md and nodejs.md in docs/."""
ALL: Final = {
    **JOB_QUEUES,
    **FROM_GUIDES,
    "Bull": Application(("node", "bull.cjs")),
    "arq": Application((OWN_PYTHON, "arq_jobs.py"), (OWN_PYTHON, "-m", "arq", "arq_jobs.WorkerSettings")),
    "SAQ": Application((OWN_PYTHON, "saq_jobs.py"), (OWN_PYTHON, "-m", "saq", "saq_jobs.settings")),
    "Sidekiq": Application(("ruby", "sidekiq_jobs.rb"), ("sidekiq", "-r", "./sidekiq_jobs.rb")),
    "PHP": Application(("php", "sessions.php")),
    "Socket.IO": Application(("node", "socket_io.cjs")),
    "channels": Application((OWN_PYTHON, "channel_layer.py", "core.RedisChannelLayer")),
    "channels-pubsub": Application((OWN_PYTHON, "channel_layer.py", "pubsub.RedisPubSubChannelLayer")),
}
REMEDIES: Final = {"REMEDY": "yes", "RQ_KEY_PREFIX": "{rq}"}
WITH_SHARDS: Final = {
    **{name: each._replace(environment=REMEDIES) for name, each in IN_SUITE.items()},
    "Django": Application((sys.executable, "django_caches.py", "own"), environment=REMEDIES),
    "django-redis": Application((sys.executable, "django_caches.py", "django-redis"), environment=REMEDIES),
}
"""Applications that qualify for shards, with the remedies of ironkv/modules/shards/README.md."""


def install() -> None:
    """Install what is missing of the applications outside the suite. Raises CalledProcessError."""
    if not (shutil.which("sidekiq") and shutil.which("php") and _php_has_redis()):
        as_root = [] if os.geteuid() == 0 else ["sudo", "-n"]
        _run(*as_root, "apt-get", "update", "-qq")
        _run(*as_root, "apt-get", "install", "-y", "-qq", "--no-install-recommends", *FROM_DEBIAN)
    installed = OWN / "installed"
    wanted = " ".join((*FROM_PYPI, *FROM_NPM))
    if not installed.exists() or installed.read_text() != wanted:
        _run(sys.executable, "-m", "venv", str(OWN / "venv"))
        _run(OWN_PYTHON, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", *FROM_PYPI)
        _run("npm", "install", "--ignore-scripts", "--no-audit", "--no-fund", "--prefix", str(OWN), *FROM_NPM)
        installed.write_text(wanted)


def _php_has_redis() -> bool:
    return subprocess.run(["php", "--ri", "redis"], capture_output=True, check=False).returncode == 0


def _run(*words: str) -> None:
    print("·", *words, flush=True)
    subprocess.run(words, check=True)
