# A tag such as v1.0.0 or v1.0.0rc1 publishes the files of tools/release as a release, and the documentation site on GitHub Pages.
# It publishes the image and the chart, too, if the repository's variable IMAGE names an image (registry.example/ironkv).
# It publishes the package on PyPI if the variable PYPI is `true`. CONTRIBUTING.md lists what to set up once.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  check:
    uses: ./.github/workflows/ci.yml

  # The promise at the top of the README: no job is lost or repeated, and no call fails.
  machine-loss:
    uses: ./.github/workflows/run.yml
    with:
      option: --nightly
      campaign: job queues that lose a machine
      minutes: 60

  publish:
    needs: [check, machine-loss]
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
      IMAGE: ${{ vars.IMAGE }}
      CHARTS: ${{ vars.CHARTS }}
      ARCHITECTURES: amd64 arm64
      REPOSITORY: ${{ github.server_url }}/${{ github.repository }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - name: Compare the tag with the version
        run: test "$GITHUB_REF_NAME" = "v$(python3 -c 'import ironkv; print(ironkv.__version__)')"
      - uses: docker/setup-qemu-action@v4
        if: ${{ vars.IMAGE != '' }}
        with:
          platforms: arm64
      - name: Build
        run: |
          tools/release "${IMAGE:---no-image}"
          tools/site
          tar -czf "dist/ironkv-docs-${GITHUB_REF_NAME#v}.tar.gz" -C build/site html
      - uses: actions/upload-artifact@v7
        with:
          name: package
          path: dist/ironkv-[0-9]*
          if-no-files-found: error
      - uses: actions/upload-pages-artifact@v5
        with:
          path: build/site/html
      - name: Log in to the registry
        if: ${{ vars.IMAGE != '' }}
        env:
          REGISTRY_USER: ${{ vars.REGISTRY_USER || github.actor }}
          REGISTRY_TOKEN: ${{ secrets.REGISTRY_TOKEN || github.token }}
        run: |
          docker login "${IMAGE%%/*}" --username "$REGISTRY_USER" --password-stdin <<<"$REGISTRY_TOKEN"
          helm registry login "${IMAGE%%/*}" --username "$REGISTRY_USER" --password-stdin <<<"$REGISTRY_TOKEN"
      - name: Publish
        run: tools/release --publish "${IMAGE:---no-image}"

  site:
    needs: publish
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    environment:
      name: github-pages
      url: ${{ steps.deployment.outputs.page_url }}
    permissions:
      pages: write
      id-token: write
    steps:
      - id: deployment
        uses: actions/deploy-pages@v5

  # This job comes last, because PyPI never accepts a version twice. It runs none of the project's code.
  pypi:
    needs: publish
    if: ${{ vars.PYPI == 'true' }}
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    environment: pypi
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: package
          path: dist
      - uses: pypa/gh-action-pypi-publish@release/v1
