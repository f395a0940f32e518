# One run of .ci/run, for the other workflows.
name: Run

on:
  workflow_call:
    inputs:
      option:
        description: Option for tools/test, such as --coverage
        type: string
        default: ""
      campaign:
        description: Name of the campaign, for the option --nightly
        type: string
        default: ""
      minutes:
        type: number
        default: 45

permissions:
  contents: read

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ inputs.minutes }}
    container:
      # .ci/run needs the packages of Debian 12. Tests mount small disks and create network namespaces.
      image: python:3.15-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          # Nightly tests run the code of earlier commits: they upgrade from it, and compare with its speed.
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - name: Run the checks
        shell: bash
        env:
          PYTHON: /usr/local/bin/python3
          OPTION: ${{ inputs.option }}
          CAMPAIGN: ${{ inputs.campaign }}
        run: |
          git config --global --add safe.directory "$PWD"
          bash .ci/run ${OPTION:+"$OPTION"} ${CAMPAIGN:+"$CAMPAIGN"}
      - name: Show the branch coverage
        if: ${{ !cancelled() && inputs.option == '--coverage' }}
        run: cat build/coverage/summary.txt >>"$GITHUB_STEP_SUMMARY"
      - uses: actions/upload-artifact@v7
        if: ${{ !cancelled() && inputs.option == '--coverage' }}
        with:
          name: coverage
          path: build/coverage/html
      - uses: actions/upload-artifact@v7
        if: ${{ !cancelled() && contains(inputs.campaign, 'an hour') }}
        with:
          name: ${{ inputs.campaign }}
          path: build/long-run
