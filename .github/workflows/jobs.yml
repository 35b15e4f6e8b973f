# Runs the jobs that .ci/run or .ci/soak defines, in parallel (docs/internals/ci.md).
name: jobs

on:
  workflow_call:
    inputs:
      script:
        description: The script in .ci, `run` or `soak`.
        type: string
        required: true

permissions:
  contents: read

env:
  SCRIPT: .ci/${{ inputs.script }}

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    outputs:
      jobs: ${{ steps.list.outputs.jobs }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - id: list
        run: |
          jobs=$("$SCRIPT" jobs)
          echo "jobs=$jobs" >>"$GITHUB_OUTPUT"

  job:
    name: ${{ matrix.job }} (${{ matrix.architecture }})
    needs: list
    strategy:
      fail-fast: false
      matrix:
        include: ${{ fromJSON(needs.list.outputs.jobs) }}
    runs-on: ${{ matrix.architecture == 'aarch64' && 'ubuntu-24.04-arm' || 'ubuntu-24.04' }}
    steps:
      - uses: actions/checkout@v6
        with:
          # The upgrade tests build old releases from the history.
          fetch-depth: 0
          persist-credentials: false
      - run: .ci/hosted "$SCRIPT" job "$JOB"
        env:
          JOB: ${{ matrix.job }}
      - if: always()
        uses: actions/upload-artifact@v6
        with:
          name: logs-${{ matrix.job }}-${{ matrix.architecture }}-${{ github.run_attempt }}
          path: target/ci
