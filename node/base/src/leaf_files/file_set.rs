//! Keeps one service's set of files complete. It remembers their contents, so deleted files can be restored without a
//! server. All methods block.

use super::{
    LeafFileSettings,
    contents::{CRLS, NamedFile, leaf_file},
    crl_file::crl_file,
    directory::{FilesError, ManagedDirectory},
};
use crate::{crl_subscriptions::CrlSet, log};

pub(super) struct FileSet {
    settings: LeafFileSettings,
    directory: ManagedDirectory,
    /// `None` until this process has written a certificate.
    contents: Option<Vec<NamedFile>>,
}

impl FileSet {
    pub(super) fn open(settings: LeafFileSettings) -> Result<Self, FilesError> {
        settings.check_file_names()?;

        let directory = ManagedDirectory::open(&settings.directory, &settings.access)?;
        Ok(Self { settings, directory, contents: None })
    }

    /// Writes the files of a new certificate. Without `crls`, the CRL file of an earlier run is kept.
    pub(super) fn replace_all(&mut self, mut files: Vec<NamedFile>, crls: Option<&CrlSet>) -> Result<(), FilesError> {
        self.directory.reopen_if_replaced()?;

        files.extend(crls.map(|crls| crl_file(&self.settings.directory, crls)));
        if crls.is_none() && self.settings.writes_crls && self.has_file(CRLS) {
            self.directory.update_files(&files, &[CRLS.into()])?;
        } else {
            self.directory.replace_files(&files)?;
        }

        self.contents = Some(files);
        Ok(())
    }

    pub(super) fn replace_crls(&mut self, crls: &CrlSet) -> Result<(), FilesError> {
        // The new file is merged with the previous one.
        self.restore()?;
        self.replace_some(vec![crl_file(&self.settings.directory, crls)])
    }

    /// Writes `files`, and keeps the others.
    pub(super) fn replace_some(&mut self, files: Vec<NamedFile>) -> Result<(), FilesError> {
        self.restore()?;

        // Outdated roots or CRLs are unsafe even without a certificate, so an existing file is always replaced.
        let replaces_any = files.iter().any(|(name, _)| self.has_file(name));
        if !replaces_any && !self.has_file(&leaf_file(&self.settings.service)) {
            return Err(FilesError::NoCertificate(self.settings.directory.clone()));
        }
        self.write_beside_others(&files)?;

        if let Some(contents) = &mut self.contents {
            contents.retain(|(name, _)| !contains(&files, name));
            contents.extend(files);
        }
        Ok(())
    }

    /// Writes all files again if any of them is missing or empty.
    pub(super) fn restore(&mut self) -> Result<(), FilesError> {
        self.directory.reopen_if_replaced()?;

        let Some(contents) = &self.contents else { return Ok(()) };
        if contents.iter().all(|(name, bytes)| bytes.is_empty() || self.has_file(name)) {
            return Ok(());
        }

        self.write_beside_others(contents)?;
        let directory = self.settings.directory.display();
        log::warn!(
            "restored the certificate files of {} in {directory}, which had been deleted",
            self.settings.service
        );
        Ok(())
    }

    /// Does nothing if the directory is missing, because a reload hook may have deleted it.
    pub(super) fn remove_old_generations(&self) -> Result<(), FilesError> {
        if self.settings.directory.exists() { self.directory.remove_old_generations() } else { Ok(()) }
    }

    fn write_beside_others(&self, files: &[NamedFile]) -> Result<(), FilesError> {
        let mut others = self.directory.current_files()?;
        others.retain(|name| !contains(files, name));

        self.directory.update_files(files, &others)
    }

    fn has_file(&self, name: &str) -> bool {
        self.settings.directory.join(name).metadata().is_ok_and(|metadata| metadata.len() > 0)
    }
}

fn contains(files: &[NamedFile], name: &str) -> bool {
    files.iter().any(|(other, _)| other == name)
}

#[cfg(test)]
mod tests {
    use std::{fs, io, path::Path};

    use carrack_authority::spiffe::Name;

    use super::*;
    use crate::leaf_files::{FileAccess, ROOTS, lock_if_unmanaged};

    const NAMES: [&str; 3] = ["web.pem", "web.key", ROOTS];
    const DELETIONS: [fn(&Path) -> io::Result<()>; 5] = [
        |path| fs::remove_dir_all(path),
        |path| fs::remove_dir_all(path).and_then(|()| fs::create_dir(path)),
        |path| fs::remove_file(path.join("web.key")),
        |path| fs::remove_file(path.join("..data")),
        |path| fs::write(path.join("web.pem"), ""),
    ];

    fn open(directory: &Path) -> FileSet {
        let settings = LeafFileSettings {
            service: Name::parse_service("service", "web").unwrap(),
            directory: directory.into(),
            access: FileAccess::default(),
            reload_hook: None,
            pkcs12_password_file: None,
            writes_crls: false,
        };
        FileSet::open(settings).unwrap()
    }

    fn files(names: &[&str], text: &str) -> Vec<NamedFile> {
        names.iter().map(|name| ((*name).to_owned(), text.as_bytes().to_vec().into())).collect()
    }

    #[test]
    fn every_write_after_a_deletion_leaves_a_complete_and_locked_set() {
        for delete in DELETIONS {
            let scratch = tempfile::tempdir().unwrap();
            let path = scratch.path().join("tls");
            let read_all = || NAMES.map(|name| fs::read_to_string(path.join(name)).unwrap());
            let mut set = open(&path);
            set.replace_all(files(&NAMES, "first"), None).unwrap();

            delete(&path).unwrap();
            set.replace_some(files(&[ROOTS], "second")).unwrap();
            assert_eq!(read_all(), ["first", "first", "second"]);

            delete(&path).unwrap();
            set.restore().unwrap();
            assert_eq!(read_all(), ["first", "first", "second"]);

            delete(&path).unwrap();
            set.replace_all(files(&NAMES, "third"), None).unwrap();
            assert_eq!(read_all(), ["third"; 3]);
            assert!(matches!(lock_if_unmanaged(&path), Err(FilesError::InUse(_))));
        }
    }

    #[test]
    fn roots_alone_are_not_written_to_an_empty_directory() {
        let scratch = tempfile::tempdir().unwrap();

        let result = open(scratch.path()).replace_some(files(&[ROOTS], "roots"));

        assert!(matches!(result, Err(FilesError::NoCertificate(_))));
        assert_eq!(fs::read_dir(scratch.path()).unwrap().count(), 0);
    }
}
