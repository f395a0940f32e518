name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  linux:
    uses: ./.github/workflows/run.yml

  macos: # what a developer does on a Mac; most of the suite needs Linux
    runs-on: macos-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - run: brew install redis
      - run: |
          /bin/bash start_cluster.sh start
          /bin/bash start_cluster.sh test
          /bin/bash start_cluster.sh stop
          .venv/bin/python -m tests.platform_check
          /bin/bash tools/test tests/cluster/test_macos.py
