name: soak

on:
  schedule:
    - cron: 17 2 * * 6
  workflow_dispatch:

permissions:
  contents: read

jobs:
  soak:
    uses: ./.github/workflows/jobs.yml
    with:
      script: soak

  # Advisories appear even in a week without a commit.
  advisories:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: .ci/hosted .ci/run job advisories
