//! The `carrack` binary.

use std::process::ExitCode;

/// mimalloc replaces the system allocator for speed. Issuing one certificate takes a few hundred small allocations
/// across three servers. With the system allocator, they took a sixth of the async threads' time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    carrack_cli::program::main::<carrack::cli::Cli>()
}
