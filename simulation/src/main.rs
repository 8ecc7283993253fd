//! The `carrack-simulation` binary. It runs and replays seeds, minimizes the faults of failing seeds, and checks that
//! mutants are caught.

use std::process::ExitCode;

use clap::Parser;

/// The same allocator as in the `carrack` binary. A simulation run allocates heavily.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    carrack_simulation::cli::Cli::parse().run()
}
