//! Stores each registration in its own file, so a write is small, and a damaged file affects no other registration.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Read},
    path::PathBuf,
    sync::Arc,
};

use carrack_authority::id::FeatureLevel;
use carrack_base::file_worker;
use carrack_ports::Files;
use carrack_proto::stored::{self, DecodeError, EncodeError, Kind, Schema};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::record::{CheckOptions, Record};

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
        decode(&bytes).map_err(io::Error::other)
    }

    pub(super) fn read_bytes(&self, name: &str, bytes_max: u64) -> io::Result<Zeroizing<Vec<u8>>> {
        let mut bytes = Zeroizing::new(Vec::new());
        self.files.open(name)?.take(bytes_max).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// Replaces the file, or deletes it if there is no record.
    pub(super) async fn write(&self, file: FileId, record: Option<&Record>) -> io::Result<()> {
        let bytes = record.map(encode);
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

/// The fields of a [`Record`] that a [`Kind::AgentRegistration`] lacks.
#[derive(Serialize, Deserialize)]
struct Extension {
    files: BTreeSet<String>,
    /// The options that differ from the default, by check ID.
    options: BTreeMap<String, CheckOptions>,
}

pub(super) fn encode(record: &Record) -> Result<Vec<u8>, EncodeError> {
    let with_options = record.checks().filter(|check| check.options != CheckOptions::default());
    let options = BTreeMap::from_iter(with_options.map(|check| (check.id.clone(), check.options.clone())));

    let extension = Extension { files: record.files.clone(), options };
    stored::encode(Kind::ExtendedRegistration, Schema::for_level(FeatureLevel::OLDEST), &(record, extension))
}

pub(super) fn decode(bytes: &[u8]) -> Result<Record, DecodeError> {
    let (mut record, mut extension): (Record, Extension) = match stored::decode(Kind::AgentRegistration, bytes) {
        Err(DecodeError::WrongKind { .. }) => stored::decode(Kind::ExtendedRegistration, bytes)?,
        result => return result,
    };

    record.files = extension.files;
    for check in record.instances_mut().flat_map(|instance| &mut instance.checks) {
        check.options = extension.options.remove(&check.id).unwrap_or_default();
    }
    Ok(record)
}
