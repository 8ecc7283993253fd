//! `cargo advisories`: checks the dependencies against the RustSec database with cargo-deny. If `CARRACK_ADVISORY_DB`
//! names a clone of that database, the check uses the clone and no network. A cargo alias cannot depend on a variable.

use std::{
    env, fs,
    os::unix::fs::symlink,
    path::Path,
    process::{Command, ExitCode},
};

use anyhow::{Context, ensure};

const LOCAL_DATABASE: &str = "CARRACK_ADVISORY_DB";
/// The variable from which `deny.toml` takes the parent directory of cargo-deny's databases.
const DATABASES: &str = "CARRACK_DENY_DATABASES";
/// The name that cargo-deny derives from the database's URL. If that changes, it finds no database and fails.
const DATABASE_NAME: &str = "advisory-db-3157b0e258782691";

fn main() -> anyhow::Result<ExitCode> {
    let mut check = cargo_deny();
    let links = tempfile::tempdir().context("cannot create a temporary directory")?;

    if let Some(database) = env::var_os(LOCAL_DATABASE) {
        let database = Path::new(&database);
        ensure!(
            has_advisories(database),
            "{LOCAL_DATABASE} names `{}`, which has no advisories; clone https://github.com/rustsec/advisory-db there",
            database.display()
        );

        symlink(fs::canonicalize(database)?, links.path().join(DATABASE_NAME)).context("cannot link the database")?;
        check.env(DATABASES, links.path()).args(["--frozen", "check", "advisories"]);

        // cargo-deny 0.19 fetches the database in spite of `--frozen`, and 0.20 lacks this flag.
        let help = cargo_deny().args(["check", "--help"]).output().context("cannot run cargo")?;
        if String::from_utf8_lossy(&help.stdout).contains("--disable-fetch") {
            check.arg("--disable-fetch");
        }
    } else {
        check.args(["--locked", "check", "advisories"]);
    }

    let status = check.args(env::args_os().skip(1)).status().context("cannot run cargo")?;
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn cargo_deny() -> Command {
    let mut command = Command::new(env!("CARGO"));
    command.arg("deny");
    command
}

/// Returns whether any `crates/NAME/RUSTSEC-*` file exists. An empty database would let every dependency pass.
fn has_advisories(database: &Path) -> bool {
    let crates = fs::read_dir(database.join("crates")).into_iter().flatten().flatten();
    let mut files = crates.flat_map(|directory| fs::read_dir(directory.path())).flatten().flatten();
    files.any(|file| file.file_name().to_string_lossy().starts_with("RUSTSEC-"))
}
