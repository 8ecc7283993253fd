//! Shell scripts that a test starts as programs.

use std::{path::Path, process::Command};

/// Writes an executable `sh` script with these lines to `path`.
///
/// A separate shell process writes the file. If this process wrote it, a child of another test could inherit the open
/// descriptor until it calls `exec`, and running the script would fail with "Text file busy".
///
/// # Panics
/// Panics if the script cannot be written.
#[track_caller]
pub fn write(path: &Path, lines: &str) {
    const WRITE: &str = r#"printf '#!/bin/sh\n%s\n' "$1" >"$0" && chmod 755 "$0""#;
    let written = Command::new("sh").args(["-c", WRITE]).arg(path).arg(lines).output().expect("failed to start `sh`");
    assert!(written.status.success(), "failed to write the script: {}", String::from_utf8_lossy(&written.stderr));
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn a_script_starts_while_other_threads_start_programs() {
        let write_and_start = || {
            let directory = tempfile::tempdir().expect("failed to create a temporary directory");
            for number in 0..40 {
                let path = directory.path().join(format!("script {number}"));
                write(&path, "printf '%s\\n' \"$1\"");
                let result = Command::new(&path).arg("it runs").output().expect("failed to run the script");
                assert_eq!(result.stdout, b"it runs\n");
            }
        };

        thread::scope(|threads| (0..8).for_each(|_| drop(threads.spawn(write_and_start))));
    }
}
