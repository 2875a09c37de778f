name: Named tests

on:
  schedule:
    - cron: "17 3 * * 0"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  named:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    container:
      image: debian:12
      # The tests make namespaces, cgroups and overlay mounts. An overlay cannot keep its changes on another overlay, so
      # the temporary directories are volumes. --init reaps the processes of agents that a test has killed.
      options: --privileged --init --volume /tmp --volume /var/tmp
    steps:
      - name: Install what the actions need # without git, the checkout is not a repository
        run: apt-get update -qq && apt-get install -y -qq --no-install-recommends ca-certificates git
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/packages --named
      - run: python=$(.ci/python) && ln -s "$python" /usr/local/bin/python3.15
      - run: scripts/test-named
        env:
          # N agents need N * N ARP entries. Linux allows 1,024 by default, and a container cannot raise that limit.
          MESHCRON_AGENTS: "30"
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: logs
          path: .ci/out/named
          include-hidden-files: true
