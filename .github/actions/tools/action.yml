name: Prepare the Rust container
description: Installs what .ci/run and .ci/full require and cannot install themselves
runs:
  using: composite
  steps:
    - uses: actions/setup-node@v7
      with:
        node-version: 20
    - uses: mamba-org/setup-micromamba@v3
      with:
        init-shell: none
    # The checkout belongs to another user than the container's root.
    - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      shell: bash
