//! Copies a data directory, as a file-level backup or a cloned disk would.

use std::{fs, path::Path};

/// Copies a directory recursively, with its permissions.
pub fn copy_directory(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("failed to create the directory");
    let mode = fs::metadata(from).expect("failed to read the directory's metadata").permissions();
    fs::set_permissions(to, mode).expect("failed to set the directory's mode");

    for entry in fs::read_dir(from).expect("failed to read the directory") {
        let entry = entry.expect("failed to read the directory");
        let to = to.join(entry.file_name());
        if entry.file_type().expect("failed to read the file type").is_dir() {
            copy_directory(&entry.path(), &to);
        } else {
            fs::copy(entry.path(), to).expect("failed to copy the file");
        }
    }
}
