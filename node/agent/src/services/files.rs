//! Stores each registration in its own file, so a write is small, and a damaged file affects no other registration.

use std::{
    collections::BTreeSet,
    io::{self, Read},
    path::PathBuf,
    sync::Arc,
};

use carrack_authority::levels::CATALOG;
use carrack_base::file_worker;
use carrack_ports::Files;
use carrack_proto::stored::{self, Kind, Schema};
use zeroize::Zeroizing;

use super::record::Record;

const FILE_PREFIX: &str = "registration-";
/// About twice the size of a registration in which every field is at its limit.
const FILE_BYTES_MAX: u64 = 256 * 1024;

/// The number in the name of a registration's file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FileId(pub(super) u32);

impl FileId {
    fn name(self) -> String {
        format!("{FILE_PREFIX}{}", self.0)
    }
}

/// The registration files in an agent's data directory.
pub struct RegistrationFiles {
    pub(super) root: PathBuf,
    pub(super) files: Arc<dyn Files>,
    /// Whether writes run on another thread. Files in memory do not need one.
    pub(super) uses_worker: bool,
}

impl RegistrationFiles {
    pub(crate) fn new(root: PathBuf, files: Arc<dyn Files>) -> Self {
        Self { root, files, uses_worker: true }
    }

    pub(super) fn path(&self, file: FileId) -> PathBuf {
        self.root.join(file.name())
    }

    pub(super) fn list(&self) -> io::Result<BTreeSet<FileId>> {
        let names = self.files.list()?;
        Ok(names.iter().filter_map(|name| name.strip_prefix(FILE_PREFIX)?.parse().ok().map(FileId)).collect())
    }

    pub(super) fn read(&self, file: FileId) -> io::Result<Record> {
        let bytes = self.read_bytes(&file.name(), FILE_BYTES_MAX)?;
        stored::decode(Kind::AgentRegistration, &bytes).map_err(io::Error::other)
    }

    pub(super) fn read_bytes(&self, name: &str, bytes_max: u64) -> io::Result<Zeroizing<Vec<u8>>> {
        let mut bytes = Zeroizing::new(Vec::new());
        self.files.open(name)?.take(bytes_max).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// Replaces the file, or deletes it if there is no record.
    pub(super) async fn write(&self, file: FileId, record: Option<&Record>) -> io::Result<()> {
        let bytes = record.map(|record| stored::encode(Kind::AgentRegistration, Schema::for_level(CATALOG), record));
        self.write_bytes(file.name(), bytes.transpose().map_err(io::Error::other)?).await
    }

    /// Replaces a file, or deletes it if there is no content. A failed or cancelled write may still take effect, but
    /// never after a later write.
    pub(super) async fn write_bytes(&self, name: String, content: Option<Vec<u8>>) -> io::Result<()> {
        let content = content.map(Zeroizing::new);
        let files = self.files.clone();
        let write = move || match content {
            Some(bytes) => files.replace(&name, &bytes),
            None => files.remove(&name),
        };
        if self.uses_worker { file_worker::run(&self.root, |_| write()).await } else { write() }
    }
}
