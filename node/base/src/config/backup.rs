//! Checks the location of scheduled backups.

use super::{Config, paths::resolve};

/// Returns a warning if the backups would be lost together with the data directory.
pub(super) fn warning(config: &Config) -> Option<String> {
    let directory = config.backup.directory.as_ref()?;

    resolve(directory).starts_with(resolve(&config.data_dir)).then(|| {
        format!(
            "backup.directory {} is inside the data directory, so the backups are lost when that directory is lost or \
             emptied; move them to another machine's storage",
            directory.display()
        )
    })
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink};

    use crate::config::{Layers, Purpose, load};

    #[test]
    fn a_backup_directory_inside_the_data_directory_causes_a_warning() {
        let scratch = tempfile::tempdir().unwrap();
        let path = |name: &str| scratch.path().join(name).display().to_string();
        fs::create_dir(path("data")).unwrap();
        symlink(path("data"), path("link")).unwrap();

        for (directory, is_inside) in
            [("data", true), ("data/new", true), ("link/new", true), ("data-backups", false), ("data/../new", false)]
        {
            let flags = [
                ("listen.address", "127.0.0.1".into()),
                ("node_name", "a".into()),
                ("data_dir", path("data")),
                ("backup.directory", path(directory)),
            ];
            let layers = Layers { flags: flags.into_iter().collect(), ..Layers::default() };

            let warnings = load(&layers, Purpose::Start).unwrap().warnings.concat();
            assert_eq!(warnings.contains("inside the data directory"), is_inside, "{directory}");
        }
    }
}
