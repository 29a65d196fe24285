name: Scheduled checks

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}

jobs:
  checks:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      image: python:3.11-bookworm
      # The tests create network namespaces, and need an init process that reaps orphans.
      options: --privileged --init --shm-size 1g
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the compatibility tests and the scorecard extract the released commits
      - name: Trust the checkout, which belongs to another user
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Install the programs that the tasks need
        run: |
          apt-get update -q
          apt-get install -qy --no-install-recommends \
            chromium chromium-driver faketime haproxy iproute2 nftables npm postgresql
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Install the project and the other versions of Python
        run: |
          pip install uv tox -e '.[calling,cli,dask,dns,examples,sims,test,tooz,web,zeroconf]'
          uv python install 3.12 3.13 3.14 3.15
          uv python dir --bin >> "$GITHUB_PATH"
      - uses: actions/cache/restore@v4
        with:
          path: build/checks
          key: checks-${{ github.run_id }}-${{ github.run_attempt }}
          restore-keys: checks-
      # A hosted machine is never idle. What does not fit into one night continues in the next.
      - run: timeout --kill-after 5m 330m python -m checks --without idle
      - uses: actions/cache/save@v4
        if: always()
        with:
          path: build/checks
          key: checks-${{ github.run_id }}-${{ github.run_attempt }}
      - uses: actions/upload-artifact@v4
        if: always()
        with:
          name: logs
          path: build/checks/logs
