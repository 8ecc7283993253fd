//! `carrack completion` and `carrack man-pages`, which generate their output from the definition of the command line.

use std::{fs, path::Path};

use carrack_cli::{error::CliError, output::Output};
use clap::CommandFactory;
use clap_complete::Shell;

use super::{Cli, help::examples::with_examples};

pub(super) fn completion(shell: Shell, output: &mut Output<'_>) -> Result<(), CliError> {
    // The generator panics if a write fails, as it does on a closed pipe.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "carrack", &mut script);
    output.text(&String::from_utf8_lossy(&script))?;
    output.flush()
}

pub(super) fn man_pages(directory: &Path) -> Result<(), CliError> {
    let command = with_examples(Cli::command()).version(env!("CARGO_PKG_VERSION"));
    let written = fs::create_dir_all(directory).and_then(|()| clap_mangen::generate_to(command, directory));
    written.map_err(|source| CliError::File { action: "write man pages to", path: directory.into(), source })
}
