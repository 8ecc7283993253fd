//! Production code reads files only through `carrack_base::input_file`, which bounds and decodes them.

use super::scan::tokens;

/// Token sequences that open or read a file or standard input.
const READS: [&[&str]; 9] = [
    &["fs", ":", ":", "read"],
    &["read_to_string"],
    &["File", ":", ":", "open"],
    &["File", ":", ":", "open_buffered"],
    &[".", "read", "(", "true", ")"],
    &["stdin", "(", ")"],
    &["from_pem_file"],
    &["pem_file_iter"],
    &["fs", ":", ":", "{", "read"],
];

/// Source files that may read files directly, each with its number of such calls and the reason.
const ALLOWED: [(&str, usize, &str); 11] = [
    ("node/src/cli/dev/layout.rs", 2, "a directory lock and a directory sync"),
    ("node/base/src/input_file.rs", 1, "the reader itself"),
    ("node/base/src/keys/store/file.rs", 2, "carrack's own key files, and a directory sync"),
    ("node/base/src/data_directory/storage.rs", 2, "carrack's own lock file"),
    ("node/base/src/data_directory/audit_files.rs", 2, "a bounded part of carrack's own file, and a directory sync"),
    ("node/src/cli/access/audit/file_lines.rs", 1, "streams an audit log of any size in bounded lines"),
    ("node/src/cli/cluster/import.rs", 2, "streams a Consul snapshot, whose reader has its own limits"),
    ("node/base/src/leaf_files/directory.rs", 2, "directory locks"),
    ("node/server/src/enroll/formation_guards.rs", 1, "a directory sync"),
    ("node/ports/src/directory.rs", 3, "carrack's own files, such as Raft snapshots, and a directory sync"),
    ("node/cli/src/files.rs", 2, "passes standard input to the reader, and syncs a directory"),
];

/// The `raft` crate is not checked: it reads only its own log and snapshots.
fn is_production(path: &str) -> bool {
    let is_test = path.split('/').any(|part| matches!(part, "tests" | "tests.rs" | "testing.rs" | "printed.rs"));
    !is_test && ["authority/", "federation/", "node/", "proto/src/"].iter().any(|folder| path.starts_with(folder))
}

/// Reports direct file reads in a source file, unless they match its entry in `ALLOWED`.
pub(crate) fn violations(path: &str, source: &str) -> Vec<String> {
    if !is_production(path) {
        return Vec::new();
    }

    let tokens = tokens(source.split("#[cfg(test)]\nmod tests {").next().unwrap_or(source));
    let texts: Vec<&str> = tokens.iter().map(|token| token.text).collect();
    let reads = (0..texts.len()).filter(|&start| READS.iter().any(|read| texts[start..].starts_with(read)));
    let lines: Vec<usize> = reads.map(|start| tokens[start].line).collect();

    match ALLOWED.iter().find(|(allowed, ..)| *allowed == path) {
        Some((_, count, _)) if *count == lines.len() => Vec::new(),
        Some((_, count, reason)) => {
            vec![format!("{path}: expected {count} direct reads ({reason}), found lines {lines:?}")]
        }
        None => lines.iter().map(|line| format!("{path}:{line}: read files with `carrack_base::input_file`")).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn direct_reads_are_reported_in_production_code_only() {
        for source in ["fs::read(path)", "tokio::fs::read_to_string(path)", "File::open(path)", "io::stdin()"] {
            assert_eq!(violations("node/src/a.rs", source).len(), 1, "{source}");
            assert!(violations("node/src/tests/a.rs", source).is_empty());
            assert!(violations("node/src/a.rs", &format!("#[cfg(test)]\nmod tests {{ {source} }}")).is_empty());
        }

        assert!(violations("node/src/a.rs", "fs::read_dir(path); // File::open").is_empty());
        assert_eq!(violations("node/cli/src/files.rs", &"File::open(path);".repeat(3)).len(), 1);
    }
}
