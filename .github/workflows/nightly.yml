name: Nightly

on:
  schedule:
    - cron: "43 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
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
      - run: .ci/run --nightly # installs the other packages
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: logs
          path: .ci/out
          include-hidden-files: true

  stories:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - name: Play the first 1,000 stories # CONTRIBUTING.md has the step for new ones
        run: scripts/seeds --stories 1000 0
      - name: Play the first 600 healing stories
        run: scripts/seeds --healing 600 0
