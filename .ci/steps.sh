# Sourced by `.ci/run` and `.ci/full`, from the root of the repository.
# shellcheck shell=bash

step=start
heading() {
    step=$1
    printf '\n== %s (at %d min %02d s)\n' "$step" $((SECONDS / 60)) $((SECONDS % 60))
}

declare -A running=()
# Usage: start NAME COMMAND... Starts a background job in its own process group, with its output in `target/NAME.log`.
start() {
    set -m
    ("${@:2}") </dev/null >"target/$1.log" 2>&1 &
    running[$1]=$!
    set +m
}
# Waits for a background job, prints its output and returns its exit code.
collect() {
    local code=0
    wait "${running[$1]}" || code=$?
    unset "running[$1]"
    cat "target/$1.log"
    return "$code"
}
finish() {
    local code=$?
    [ "$code" -eq 0 ] || printf '\n== FAILED in: %s\n' "$step" >&2
    for job in "${!running[@]}"; do
        # The job may have exited already.
        [ "$job" = tools ] || kill -- "-${running[$job]}" 2>/dev/null || true
    done
    # An interrupted apt-get leaves packages half installed.
    [ -z "${running[tools]-}" ] || { echo "waiting for .ci/tools" >&2 && collect tools; }
}
trap finish EXIT

# Usage: run_seeds COMMAND... Runs a simulator command at a low priority. A seed that got too little CPU time has no result,
# which counts as a failure here.
run_seeds() {
    nice "$@" | tee target/seeds.log
    if grep -q "were given up" target/seeds.log; then return 1; fi
}

# cargo finds its subcommands on PATH.
export PATH="$PATH:${CARGO_HOME:-$HOME/.cargo}/bin:$PWD/target/tools/bin"
export CARGO_TERM_COLOR="${CARGO_TERM_COLOR:-always}"
# CI builds a clean clone once, so incremental caches would only cost disk space and time.
[ -z "${CI-}" ] || export CARGO_INCREMENTAL=0
# The tests must run the binary that they build, unless a stage selects another one.
unset CARRACK_TEST_BINARY

cargo --version
cargo fmt --version >/dev/null 2>&1 || rustup component add rustfmt
cargo clippy --version >/dev/null 2>&1 || rustup component add clippy
mkdir -p target
cargo fetch --locked
