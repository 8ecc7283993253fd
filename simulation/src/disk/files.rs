//! Implements the file storage trait on a simulated disk, for one directory and one process.

use std::{
    collections::BTreeMap,
    io::{Error, ErrorKind, Read, Result, Write},
    sync::{Arc, MutexGuard},
};

use carrack_base::data_directory::AuditFiles;
use carrack_ports::{Files, NewFile};
use rand::RngExt;

use super::{Disk, DiskEvent, DiskFault, file_table::Content, state::DiskState};

/// One process's handle to a directory on a simulated disk.
#[derive(Clone)]
pub(super) struct DiskFiles {
    disk: Disk,
    process: u64,
    area: Arc<str>,
}

impl DiskFiles {
    pub(super) fn new(disk: Disk, area: &str) -> Self {
        let process = disk.lock().process;
        Self { disk, process, area: area.into() }
    }

    fn state(&self) -> Result<MutexGuard<'_, DiskState>> {
        self.disk.lock_for_process(self.process)
    }
}

impl Files for DiskFiles {
    fn read(&self, name: &str) -> Result<Option<Vec<u8>>> {
        let mut state = self.state()?;
        state.check_file_read()?;
        Ok(state.files.get(&self.area, name).map(|content| content.to_vec()))
    }

    fn replace(&self, name: &str, bytes: &[u8]) -> Result<()> {
        self.state()?.put_file(&self.area, name, bytes.into())
    }

    fn create(&self, name: &str) -> Result<Box<dyn NewFile>> {
        drop(self.state()?);
        Ok(Box::new(UnfinishedFile { files: self.clone(), name: name.to_owned(), bytes: Vec::new() }))
    }

    fn open(&self, name: &str) -> Result<Box<dyn Read + Send>> {
        let mut state = self.state()?;
        state.check_file_read()?;

        let missing = || Error::new(ErrorKind::NotFound, format!("there is no file {name} in {}", self.area));
        let content = state.files.get(&self.area, name).ok_or_else(missing)?.clone();
        Ok(Box::new(OpenFile { files: self.clone(), content, position: 0 }))
    }

    fn list(&self) -> Result<Vec<String>> {
        let mut state = self.state()?;
        state.check_file_read()?;

        let area = state.files.areas.get(&*self.area);
        Ok(area.map(|area| area.written.keys().cloned().collect()).unwrap_or_default())
    }

    fn remove(&self, name: &str) -> Result<()> {
        let mut state = self.state()?;
        state.check_file_write(0)?;

        if state.files.remove(&self.area, name) {
            let area = self.area.to_string();
            let name = name.to_owned();
            state.journal.note(DiskEvent::FileRemoved { area, name });
        }
        Ok(())
    }
}

impl AuditFiles for DiskFiles {
    fn list(&self) -> Result<BTreeMap<String, u64>> {
        let state = self.state()?;
        let files = state.files.areas.get(&*self.area).into_iter().flat_map(|area| &area.written);
        Ok(files.map(|(name, content)| (name.clone(), content.len() as u64)).collect())
    }

    fn read(&self, name: &str, offset: u64, length: u64) -> Result<Vec<u8>> {
        let content = Files::read(self, name)?.ok_or(ErrorKind::NotFound)?;
        let [start, end] =
            [offset, offset + length].map(|at| usize::try_from(at).unwrap_or(usize::MAX).min(content.len()));
        Ok(content[start..end].to_vec())
    }

    /// A failed write leaves a random part of the bytes in the file.
    fn append(&self, name: &str, bytes: &[u8]) -> Result<()> {
        let mut state = self.state()?;
        let checked = state.check_file_write(bytes.len());
        let length = match &checked {
            Ok(()) => bytes.len(),
            Err(error) if error.kind() == ErrorKind::StorageFull => 0,
            Err(_) => state.random.random_range(0..=bytes.len()),
        };

        let content = [state.files.get(&self.area, name).map_or(&[][..], |content| content), &bytes[..length]].concat();
        let is_durable = checked.is_ok() && !state.faults.lies_about_files;
        state.files.put(&self.area, name, content.into(), is_durable);

        // The journal gets only the new bytes, so that the searches for secrets do not scan the whole file again.
        let area = self.area.to_string();
        let name = name.to_owned();
        let bytes = bytes[..length].into();
        state.journal.note(DiskEvent::FileReplaced { area, name, bytes, reported_success: checked.is_ok() });
        checked
    }

    fn truncate(&self, name: &str, length: u64) -> Result<()> {
        let content = AuditFiles::read(self, name, 0, length)?;
        self.state()?.files.put(&self.area, name, content.into(), true);
        Ok(())
    }

    fn remove(&self, name: &str) -> Result<()> {
        Files::remove(self, name)
    }
}

/// A file that is still being written and is not yet visible in its directory. It is lost if the process exits.
struct UnfinishedFile {
    files: DiskFiles,
    name: String,
    bytes: Vec<u8>,
}

impl Write for UnfinishedFile {
    fn write(&mut self, bytes: &[u8]) -> Result<usize> {
        self.files.state()?.check_file_write(self.bytes.len() + bytes.len())?;
        self.bytes.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> Result<()> {
        self.files.state().map(drop)
    }
}

impl NewFile for UnfinishedFile {
    fn commit(self: Box<Self>) -> Result<()> {
        let Self { files, name, bytes } = *self;
        files.state()?.put_file(&files.area, &name, bytes.into())
    }
}

/// A file that is open for reading. Its contents do not change if the file is replaced or deleted.
struct OpenFile {
    files: DiskFiles,
    content: Content,
    position: usize,
}

impl Read for OpenFile {
    fn read(&mut self, bytes: &mut [u8]) -> Result<usize> {
        drop(self.files.state()?);
        let read = (&self.content[self.position..]).read(bytes)?;
        self.position += read;
        Ok(read)
    }
}

impl DiskState {
    pub(super) fn check_file_read(&mut self) -> Result<()> {
        if self.should_inject(DiskFault::FileReadError, self.faults.file_read_error) {
            return Err(Error::other("the disk fails to read"));
        }
        Ok(())
    }

    pub(super) fn check_file_write(&mut self, bytes: usize) -> Result<()> {
        if self.should_inject(DiskFault::FileWriteError, self.faults.file_write_error) {
            return Err(Error::other("the disk fails to write"));
        }
        self.check_capacity(bytes as u64)
    }

    fn put_file(&mut self, area: &str, name: &str, bytes: Content) -> Result<()> {
        let checked = self.check_file_write(bytes.len());

        // The failure may have been in the final directory sync, after the rename, so the file may exist despite the
        // error.
        let is_full = checked.as_ref().is_err_and(|error| error.kind() == ErrorKind::StorageFull);
        if checked.is_ok() || (!is_full && self.random.random_bool(0.5)) {
            let is_durable = checked.is_ok() && !self.faults.lies_about_files;
            self.files.put(area, name, bytes.clone(), is_durable);
            self.journal.note(DiskEvent::FileReplaced {
                area: area.to_owned(),
                name: name.to_owned(),
                bytes,
                reported_success: checked.is_ok(),
            });
        }

        checked
    }
}
