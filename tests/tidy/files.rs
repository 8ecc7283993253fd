//! Lists the repository's files, and runs the checks that need no Rust parsing: top-level entries, header comments and
//! machine-specific paths.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

/// The allowed top-level entries of the repository.
const ENTRIES: [&str; 22] = [
    ".cargo",
    ".ci",
    ".clippy.toml",
    ".github",
    ".gitignore",
    "CHANGELOG.md",
    "Cargo.lock",
    "Cargo.toml",
    "LICENSE",
    "README.md",
    "authority",
    "deny.toml",
    "docs",
    "federation",
    "fuzz",
    "node",
    "packaging",
    "proto",
    "raft",
    "rustfmt.toml",
    "simulation",
    "tests",
];

/// Prefixes of machine-specific paths. Each is split in two, so that the check for such paths does not flag this file.
const MACHINE_PREFIXES: [(&str, &str); 5] =
    [("/ho", "me/"), ("/ro", "ot/"), ("/Us", "ers/"), ("/wo", "rk/"), ("/t", "mp/")];

/// The root of the workspace.
pub(crate) fn root() -> PathBuf {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    package.ancestors().nth(2).expect("the package is not two levels below the workspace").into()
}

/// Returns the relative path of every file that git does not ignore. Without git, returns every file outside `.git` and
/// `target`.
pub(crate) fn paths() -> Vec<String> {
    let listed = Command::new("git")
        .arg("-C")
        .arg(root())
        .args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"])
        .output();
    let mut paths = match listed {
        Ok(output) if output.status.success() && !output.stdout.is_empty() => {
            let names = output.stdout.split(|byte| *byte == 0).filter(|name| !name.is_empty());
            names.map(|name| String::from_utf8_lossy(name).into_owned()).collect()
        }
        _ => walk(&root(), ""),
    };

    paths.retain(|path| root().join(path).is_file());
    paths.sort();
    paths
}

fn walk(directory: &Path, prefix: &str) -> Vec<String> {
    let entries = fs::read_dir(directory).expect("failed to read a directory");
    let mut paths = Vec::new();
    for entry in entries {
        let entry = entry.expect("failed to read a directory");
        let name = format!("{prefix}{}", entry.file_name().to_string_lossy());
        let kind = entry.file_type().expect("failed to read the file type");
        if !kind.is_dir() {
            paths.push(name);
        } else if name != ".git" && name != "target" {
            paths.extend(walk(&entry.path(), &format!("{name}/")));
        }
    }
    paths
}

/// Every file of the project that is UTF-8 text, with its contents.
pub(crate) fn texts() -> Vec<(String, String)> {
    let read = |path: String| fs::read_to_string(root().join(&path)).ok().map(|text| (path, text));
    paths().into_iter().filter_map(read).collect()
}

/// Every Rust file of the project, with its contents.
pub(crate) fn rust_sources() -> Vec<(String, String)> {
    let sources: Vec<_> = texts().into_iter().filter(|(path, _)| path.ends_with(".rs")).collect();
    assert!(sources.len() > 10, "expected more than 10 Rust files, found {}", sources.len());
    sources
}

/// Reports top-level entries that are not in `ENTRIES`.
pub(crate) fn unknown_entries(paths: &[String]) -> Vec<String> {
    let mut tops: Vec<&str> = paths.iter().filter_map(|path| path.split('/').next()).collect();
    tops.dedup();

    let unknown = tops.into_iter().filter(|top| !ENTRIES.contains(top));
    unknown.map(|top| format!("{top}: not in the list of top-level entries")).collect()
}

/// Reports a Rust file that does not begin with a `//!` comment.
pub(crate) fn missing_header(path: &str, text: &str) -> Option<String> {
    (!text.starts_with("//!")).then(|| format!("{path}: the first line must be `//!` and say what the file is for"))
}

/// Returns whether `line` contains a path that begins with `start`. A match in the middle of a path does not count,
/// such as the `root` segment after Vault's `pki` mount.
fn has_path(line: &str, start: &str) -> bool {
    let is_inside_path = |before: &str| before.ends_with(|last: char| last.is_alphanumeric() || last == '}');
    line.match_indices(start).any(|(at, _)| !is_inside_path(&line[..at]))
}

/// Reports machine-specific paths in a text file.
pub(crate) fn machine_paths(path: &str, text: &str) -> Vec<String> {
    let prefixes: Vec<String> = MACHINE_PREFIXES.iter().map(|(start, end)| format!("{start}{end}")).collect();

    let mut violations = Vec::new();
    for (number, line) in text.lines().enumerate() {
        for prefix in prefixes.iter().filter(|prefix| has_path(line, prefix)) {
            violations.push(format!("{path}:{}: contains the machine-specific path `{prefix}`", number + 1));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_entry_is_reported() {
        let paths = ["README.md".into(), "node/src/main.rs".into(), "notes.txt".into(), "scratch/a.rs".into()];
        assert_eq!(unknown_entries(&paths).len(), 2);
    }

    #[test]
    fn a_missing_header_is_reported() {
        assert!(missing_header("a.rs", "use std::fmt;\n").is_some());
        assert_eq!(missing_header("a.rs", "//! What it is for.\n\nuse std::fmt;\n"), None);
    }

    #[test]
    fn a_machine_specific_path_is_reported() {
        for (start, end) in MACHINE_PREFIXES {
            assert_eq!(machine_paths("README.md", &format!("first\nsee {start}{end}x\n")).len(), 1, "{start}{end}");
        }
        assert_eq!(machine_paths("README.md", "/var/lib/carrack\n"), Vec::<String>::new());
    }

    #[test]
    fn without_git_the_tree_is_walked() {
        let walked = walk(&root(), "");
        assert!(walked.iter().any(|path| path == "tests/tidy/files.rs"));
        assert!(!walked.iter().any(|path| path.starts_with("target/") || path.starts_with(".git/")));
    }
}
