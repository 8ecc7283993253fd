//! Recognizes a file path that was passed as a token without the leading `@`. The value may still be a secret, so no
//! message quotes it.

use std::path::Path;

use carrack_authority::text::redacted::Redacted;

pub const ADVICE: &str = "to read the token from a file, put `@` before the path, as in `@/path/to/token`";

const PATH_PREFIXES: [&str; 4] = ["/", "./", "../", "~/"];

/// Returns whether `token` starts like a path, or names an existing file.
pub fn is_path(token: &str) -> bool {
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
    fn paths_are_distinguished_from_tokens_and_file_references() {
        for path in ["/missing/token", "./token", "../token", "~/token"] {
            assert!(is_path(path), "{path}");
        }

        for token in ["", "@/etc/token", "3fae8f1c-5c4d-4c39-9ff9-4d4ba1d5d9a6", "carrack-join-1.e30", "ab/cd=="] {
            assert!(!is_path(token), "{token}");
        }
    }
}
