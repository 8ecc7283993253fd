name: Release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
concurrency: release-${{ github.ref }}
defaults:
  run:
    # Naming the shell enables pipefail.
    shell: bash
jobs:
  tag:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false

      - run: packaging/check-tag "$GITHUB_REF_NAME"

  advisories:
    uses: ./.github/workflows/advisories.yml

  packages:
    needs: tag
    strategy:
      fail-fast: false
      matrix:
        include:
          - { architecture: amd64, runner: ubuntu-24.04 }
          - { architecture: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    # The packages can require the glibc version that they are built with. Debian 12 has glibc 2.36.
    container: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false

      # The checkout belongs to another user than the container's root.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"

      - run: apt-get update && apt-get install --yes jq

      - run: rustup component add llvm-tools

      - name: Build the packages
        run: |
          binary=$(packaging/optimize)
          packaging/build deb --binary "$binary"
          packaging/build tarball --binary "$binary"

      - uses: actions/upload-artifact@v7
        with:
          name: packages-${{ matrix.architecture }}
          path: target/packages/
          if-no-files-found: error
          overwrite: true

  image:
    needs: tag
    strategy:
      fail-fast: false
      matrix:
        include:
          - { architecture: amd64, runner: ubuntu-24.04 }
          - { architecture: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    env:
      ARCHITECTURE: ${{ matrix.architecture }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false

      - name: Build the image
        run: |
          docker build --file packaging/Containerfile --tag "carrack:$ARCHITECTURE" \
            --build-arg "CARRACK_BUILD_COMMIT=${GITHUB_SHA:0:12}" \
            --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" \
            --label "org.opencontainers.image.revision=$GITHUB_SHA" \
            --label "org.opencontainers.image.version=${GITHUB_REF_NAME#v}" .

      - name: Check that the binary runs on the base image
        run: docker run --rm --read-only "carrack:$ARCHITECTURE" --version

      - name: Check the sidecars' image
        run: |
          docker build --file packaging/Containerfile --target sidecar --tag carrack-sidecar \
            --build-arg "CARRACK_BUILD_COMMIT=${GITHUB_SHA:0:12}" .
          docker run --rm --read-only carrack-sidecar --version

      - run: docker save --output "image-$ARCHITECTURE.tar" "carrack:$ARCHITECTURE"

      - uses: actions/upload-artifact@v7
        with:
          name: image-${{ matrix.architecture }}
          path: image-${{ matrix.architecture }}.tar
          if-no-files-found: error
          overwrite: true

  # Only this job has write permissions. It compiles nothing, so the build scripts of dependencies never see its token.
  publish:
    needs: [advisories, packages, image]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false

      - uses: actions/download-artifact@v8
        with:
          path: target/artifacts
          merge-multiple: true

      - run: .github/publish-release target/artifacts
        env:
          GH_TOKEN: ${{ github.token }}
