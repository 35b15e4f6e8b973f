# Publishes a tag (docs/internals/ci.md). The jobs that build have read access only, and the jobs that publish compile nothing.
name: release

on:
  push:
    tags: ['v[0-9]*']

permissions:
  contents: read

jobs:
  tag:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: .ci/release-notes "$GITHUB_REF_NAME"

  run:
    needs: tag
    uses: ./.github/workflows/jobs.yml
    with:
      script: run

  build:
    needs: tag
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: .ci/hosted .ci/soak job dist
      - uses: actions/upload-artifact@v6
        with:
          name: packages
          path: target/packages
          if-no-files-found: error
      - run: .ci/hosted .ci/run tools manual
      - uses: actions/upload-pages-artifact@v4
        with:
          path: target/manual
          retention-days: 7

  image:
    needs: [run, build]
    runs-on: ubuntu-24.04
    permissions:
      contents: read
      packages: write
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v7
        with:
          name: packages
          path: target/packages
      - run: .ci/publish image
        env:
          GH_TOKEN: ${{ github.token }}

  files:
    needs: image
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v7
        with:
          name: packages
          path: target/packages
      - run: .ci/publish files
        env:
          GH_TOKEN: ${{ github.token }}

  site:
    needs: files
    runs-on: ubuntu-24.04
    permissions:
      pages: write
      id-token: write
    environment:
      name: github-pages
      url: ${{ steps.deploy.outputs.page_url }}
    steps:
      - id: deploy
        uses: actions/deploy-pages@v4
