name: Nightly

on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-24.04
    outputs:
      campaigns: ${{ steps.list.outputs.campaigns }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - id: list
        run: echo "campaigns=$(python3 -m tests --campaigns)" >>"$GITHUB_OUTPUT"

  campaign:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        name: ${{ fromJSON(needs.list.outputs.campaigns) }}
    uses: ./.github/workflows/run.yml
    with:
      option: --nightly
      campaign: ${{ matrix.name }}
      minutes: 350

  coverage:
    uses: ./.github/workflows/run.yml
    with:
      option: --coverage
      minutes: 120
