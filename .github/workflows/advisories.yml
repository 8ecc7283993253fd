name: Advisories
on:
  # A new advisory can affect dependencies that have not changed.
  schedule:
    - cron: "43 5 * * *"
  pull_request:
    paths: ["**/Cargo.toml", Cargo.lock, deny.toml, .cargo/config.toml, .github/workflows/advisories.yml]
  push:
    branches: [main]
    paths: ["**/Cargo.toml", Cargo.lock, deny.toml, .cargo/config.toml, .github/workflows/advisories.yml]
  workflow_call:
  workflow_dispatch:
permissions:
  contents: read
jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    container: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false

      # Keep the version equal to CARGO_DENY_VERSION in .ci/tools. The check is too short to benefit from an optimized build.
      - run: cargo install --locked --debug cargo-deny@0.20.2

      - run: cargo advisories
