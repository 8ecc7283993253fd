//! Follows carrack's guides with third-party programs that no package provides. The tests take those programs from
//! `PATH`, so they run only on request. They need root.

mod certmanager;
mod ghostunnel;
mod istio;
mod spire;
mod step;
mod svid_files;

use std::{env, path::PathBuf};

/// Returns the path of a program on `PATH`, and fails the test if the program is missing.
fn required_program(name: &str) -> PathBuf {
    let directories = env::var_os("PATH").expect("PATH is not set");
    let found = env::split_paths(&directories).map(|directory| directory.join(name)).find(|path| path.is_file());

    found.unwrap_or_else(|| panic!("`{name}` is not on PATH; docs/reference/clients.md has the tested version"))
}
