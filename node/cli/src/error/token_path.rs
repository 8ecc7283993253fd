//! Recognizes a file path that was passed as a token without the leading `@`. The value may still be a secret, so no
//! message quotes it.

use std::path::Path;

use carrack_authority::text::redacted::Redacted;

pub(crate) const ADVICE: &str = "to read the token from a file, put `@` before the path, as in `@/path/to/token`";

const PATH_PREFIXES: [&str; 4] = ["/", "./", "../", "~/"];

/// Returns whether `token` starts like a path, or names an existing file.
pub(crate) fn is_path(token: &str) -> bool {
    if PATH_PREFIXES.iter().any(|prefix| token.starts_with(prefix)) {
        return true;
    }

    // Looking up a real secret would reveal it to system call auditing, or to an NFS server.
    Redacted::new(token).secret_kind().is_none() && Path::new(token).is_file()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_as_a_join_token_gets_advice_and_is_not_printed() {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path().to_str().unwrap();

        for command in ["server", "agent"] {
            let arguments = ["carrack", command, "--validate", "--data-dir", data, "--join", "/missing/secret-file"];
            let mut errors = Vec::new();
            let status =
                crate::cli::run(arguments.map(Into::into), &Default::default(), &mut Vec::new(), &mut errors, false);

            let errors = String::from_utf8(errors).unwrap();
            assert_ne!(status, std::process::ExitCode::SUCCESS);
            assert!(errors.contains(ADVICE) && !errors.contains("secret-file"), "{errors}");
        }
    }

    #[test]
    fn paths_are_distinguished_from_tokens_and_file_references() {
        for path in ["/missing/token", "./token", "../token", "~/token"] {
            assert!(is_path(path), "{path}");
        }

        for token in ["", "@/etc/token", "3fae8f1c-5c4d-4c39-9ff9-4d4ba1d5d9a6", "carrack-join-1.e30", "ab/cd=="] {
            assert!(!is_path(token), "{token}");
        }
    }
}
