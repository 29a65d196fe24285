name: Search

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}

jobs:
  search:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      image: python:3.15-bookworm
      # The tests create network namespaces, and need an init process that reaps orphans.
      options: --privileged --init --shm-size 1g
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the mixed histories and the compatibility tests extract the released commits
      - name: Trust the checkout, which belongs to another user
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Install the programs that the searches need
        run: |
          apt-get update -q
          apt-get install -qy --no-install-recommends \
            chromium chromium-driver faketime iproute2 nftables
      - run: pip install --constraint constraints.txt tox
      - run: tox -e search -- 5h
        env:
          GOSSIPGROUPS_NETWORKS: required
      - uses: actions/upload-artifact@v7
        if: failure()
        with:
          name: findings
          path: build/search
