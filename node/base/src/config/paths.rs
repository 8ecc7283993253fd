//! Normalizes the paths in settings, so that they can be compared.

use std::{
    fs,
    path::{Path, PathBuf, absolute},
};

/// Resolves the symbolic links in a path whose last components may not exist yet.
pub(super) fn resolve(path: &Path) -> PathBuf {
    let path = absolute(path).unwrap_or_else(|_| path.into());
    let resolved = path.ancestors().find_map(|ancestor| {
        let existing = fs::canonicalize(ancestor).ok()?;
        Some(existing.join(path.strip_prefix(ancestor).ok()?))
    });
    resolved.unwrap_or(path)
}
