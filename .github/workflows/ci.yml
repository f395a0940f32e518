name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  python:
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.14"] # the oldest, and the newest for which all dependencies have wheels
    uses: ./.github/workflows/run.yml
    with:
      python: ${{ matrix.python }}
