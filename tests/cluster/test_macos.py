"""Development on a Mac, as far as Linux can show it. The workflow `ci.yml` has a job for a real one."""

import contextlib
import os
import re
import sys
from pathlib import Path

import pytest

from tests.cluster.limited_node import FULL_FLUSHES, MACOS
from tests.support.page_examples import BLOCK, PAGES, ROOT, Terminal, text_of
from tests.support.ports import port_for_a_cluster
from tools.docs.recording import with_first_port

SITE_CUSTOMIZE = f"""
from tests.cluster.limited_node import take_away
for feature in {MACOS!r}.split(","):
    take_away(feature)
"""
"""Module that Python imports at its start, so that it reaches the tools and all that they start."""

FAILOVER = """
```console
$ python -c 'from ironkv.system.process_info import IS_LINUX; print(IS_LINUX)'
False
$ python -c 'import socket, ironkv.system.hangup as h; print(h.unacknowledged(socket.socket()))'
0
$ ironkv cluster start
$ redis-cli -p 6385 EVAL "for i = 1, 3e7 do end return redis.call('INCR', KEYS[1])" 1 runs
(integer) 1
$ kill -9 $(redis-cli -p 6385 INFO server | grep process_id | tr -dc 0-9)
$ redis-cli -p 6385 INCR runs
(integer) 2
$ ironkv backup demo.backup --dir . --leader
$ ironkv cluster stop
$ ironkv verify data/node1
$ ironkv restore demo.backup --cluster copy --into node1=copy
$ ! grep -r --include='*.log' Traceback .
```
"""

NEWER_BASH = r"\b(mapfile|readarray|coproc|wait -n|(declare|local) -[Agn])\b|\[\[ -v |&>>|\|&|\$\{\w+[,^@]"
GNU_ONLY = (
    r"\b(grep -\w*P|sed -\w*[ir]|readlink -f|stat -c|date -d|head -n -\d|nproc|timeout \d+ \w|tac)\b"
    r"|\b(cp|mv|rm|ln|mkdir|mktemp|head|tail|sed|cut|tr) --\w"
)


@pytest.mark.system
def test_cluster_proxy_and_tools_work_with_macos_imitated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if sys.platform != "darwin":
        (tmp_path / "sitecustomize.py").write_text(SITE_CUSTOMIZE)
        monkeypatch.setenv("PYTHONPATH", f"{tmp_path}{os.pathsep}{ROOT}")
    with contextlib.closing(Terminal(tmp_path)) as terminal:
        port = port_for_a_cluster()
        terminal.follow_page("README.md", port)
        terminal.follow(with_first_port(port, FAILOVER))
        assert sys.platform == "darwin" or (terminal.folder / FULL_FLUSHES).exists()


def test_scripts_and_first_pages_need_neither_gnu_tools_nor_bash_4() -> None:
    """macOS has the tools of BSD and Bash 3.2. This finds the usual mistakes, and proves nothing more."""
    scripts = [ROOT / "start_cluster.sh", *filter(Path.is_file, (ROOT / "tools").iterdir())]
    scripts.remove(ROOT / "tools" / "kubernetes-test")  # it runs a kubelet, and so needs Linux
    texts = [script.read_text() for script in scripts]
    texts += [block for page in PAGES for _, _, block in BLOCK.findall(text_of(page))]
    lines = "\n".join(texts).splitlines()
    assert [line for line in lines if re.search(f"{NEWER_BASH}|{GNU_ONLY}", line)] == []
