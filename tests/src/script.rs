//! Shell scripts that a test starts as programs.

use std::{path::Path, process::Command};

/// Makes `path` a program that runs these lines of `sh`.
///
/// A shell writes it. A child that another test starts has every open file of this process until its own program runs,
/// and Linux starts no file that anybody has open for writing: "Text file busy".
///
/// # Panics
/// Panics if it cannot be written.
#[track_caller]
pub fn write(path: &Path, lines: &str) {
    const WRITE: &str = r#"printf '#!/bin/sh\n%s\n' "$1" >"$0" && chmod 755 "$0""#;
    let written = Command::new("sh").args(["-c", WRITE]).arg(path).arg(lines).output().expect("`sh` can be started");
    assert!(written.status.success(), "{}", String::from_utf8_lossy(&written.stderr));
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn a_script_starts_while_other_threads_start_programs() {
        let write_and_start = || {
            let directory = tempfile::tempdir().expect("a temporary directory can be made");
            for number in 0..40 {
                let path = directory.path().join(format!("script {number}"));
                write(&path, "printf '%s\\n' \"$1\"");
                let ended = Command::new(&path).arg("it runs").output().expect("the script starts");
                assert_eq!(ended.stdout, b"it runs\n");
            }
        };
        thread::scope(|threads| (0..8).for_each(|_| drop(threads.spawn(write_and_start))));
    }
}
