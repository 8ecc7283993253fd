name: Full tier
on:
  schedule:
    - cron: "17 3 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  stage:
    strategy:
      fail-fast: false
      matrix:
        stage: [rustdoc, site, fuzz, upgrade, providers, release, packaging, guest, openapi, chaos, soak, runbooks, libraries, slow, regressions, seeds, mutants]
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: rust:1.95-bookworm
      # Some tests create mount and network namespaces.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v7
        with:
          # The upgrade tests build earlier releases from the history.
          fetch-depth: 0
      - uses: ./.github/actions/tools
      - run: .ci/full ${{ matrix.stage }}
      - if: ${{ !cancelled() && matrix.stage == 'soak' }}
        uses: actions/upload-artifact@v7
        with:
          name: soak
          path: target/soak.svg
