#!/usr/bin/env bash
# Starts, stops and shows the three nodes and the proxy of config/ on this machine: ./start_cluster.sh help
#
# This script finds or installs a suitable Python, then runs `ironkv cluster`.
# IRONKV_START_PYTHON is the interpreter to use instead of .venv, and IRONKV_START_DIR the directory instead of this one.
set -euo pipefail

root=$(cd -- "$(dirname -- "${BASH_SOURCE[0]}")" && pwd)
python=${IRONKV_START_PYTHON:-$root/.venv/bin/python}
unset IRONKV_START_PYTHON

case ${1:-help} in
    start | restart)
        [[ $python != "$root/.venv/bin/python" ]] || "$root/tools/venv"
        ;;
    *)
        # The other commands need no installed packages. They must work without .venv, and with the .venv of an older Python.
        "$python" -c 'import sys; sys.exit(sys.version_info < (3, 15))' 2>/dev/null || python=$("$root/tools/venv" python)
        ;;
esac

export IRONKV_START_DIR=${IRONKV_START_DIR:-$root}
export PYTHONUTF8=1 PYTHONPATH=$root${PYTHONPATH:+:$PYTHONPATH}
[[ ${1:-help} != help ]] || set -- --help
exec "$python" -m ironkv.cli cluster "$@"
