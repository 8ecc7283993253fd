//! The files on a simulated disk. The table tracks both the contents that readers see and the older contents that a
//! crash could bring back. Replacing a file makes that file and its directory durable. A deletion only becomes durable
//! with the next replacement, because `Directory` does not sync after deleting.

use std::{collections::BTreeMap, sync::Arc};

use rand::RngExt;

use crate::random::Stream;

/// The maximum number of unsynced files per directory. This models a finite cache: beyond it, the first file becomes
/// durable.
const UNSYNCED_MAX: usize = 256;

/// The contents of a file.
pub(super) type Content = Arc<[u8]>;

/// The files in one directory.
#[derive(Clone, Default)]
pub(super) struct DirectoryFiles {
    pub(super) written: BTreeMap<String, Content>,
    /// The durable contents of each file that differs from `written`. `None` if the file does not exist durably.
    unsynced: BTreeMap<String, Option<Content>>,
    /// The file that was deleted last.
    pub(super) deleted_last: Option<(String, Content)>,
}

impl DirectoryFiles {
    /// Returns the durable contents of each file.
    pub(super) fn durable(&self) -> BTreeMap<String, Content> {
        let mut files = self.written.clone();
        for (name, content) in &self.unsynced {
            match content {
                Some(content) => files.insert(name.clone(), content.clone()),
                None => files.remove(name),
            };
        }
        files
    }

    fn set(&mut self, name: &str, content: Option<Content>) -> Option<Content> {
        match content {
            Some(content) => self.written.insert(name.to_owned(), content),
            None => self.written.remove(name),
        }
    }

    fn set_unsynced(&mut self, name: &str, content: Option<Content>) -> Option<Content> {
        let old = self.set(name, content);
        self.unsynced.entry(name.to_owned()).or_insert_with(|| old.clone());

        if self.unsynced.len() > UNSYNCED_MAX {
            self.unsynced.pop_first();
        }
        old
    }
}

/// The files in all directories of a disk.
#[derive(Clone, Default)]
pub(super) struct FileTable {
    pub(super) areas: BTreeMap<String, DirectoryFiles>,
    bytes: u64,
}

impl FileTable {
    /// Returns the total size of all files.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns a copy in which every file is durable.
    pub(super) fn as_durable(&self) -> Self {
        let mut copy = self.clone();
        copy.areas.values_mut().for_each(|area| area.unsynced.clear());
        copy
    }

    pub(super) fn get(&self, area: &str, name: &str) -> Option<&Content> {
        self.areas.get(area)?.written.get(name)
    }

    /// Writes a file. `is_durable` is whether its directory is synced afterwards.
    pub(super) fn put(&mut self, area: &str, name: &str, content: Content, is_durable: bool) {
        self.bytes += content.len() as u64;
        let area = self.areas.entry(area.to_owned()).or_default();
        let old = if is_durable {
            area.unsynced.clear();
            area.set(name, Some(content))
        } else {
            area.set_unsynced(name, Some(content))
        };
        self.bytes -= old.map_or(0, |old| old.len() as u64);
    }

    /// Deletes a file, and returns whether it existed.
    pub(super) fn remove(&mut self, area: &str, name: &str) -> bool {
        let Some(area) = self.areas.get_mut(area).filter(|area| area.written.contains_key(name)) else { return false };
        let Some(old) = area.set_unsynced(name, None) else { return false };

        self.bytes -= old.len() as u64;
        area.deleted_last = Some((name.to_owned(), old));
        true
    }

    /// Deletes a directory.
    pub(super) fn remove_area(&mut self, area: &str) {
        let files = self.areas.remove(area).unwrap_or_default().written;
        self.bytes -= files.values().map(|content| content.len() as u64).sum::<u64>();
    }

    /// Simulates a power loss, which reverts each unsynced file with probability one half. Returns the reverted files.
    pub(super) fn crash(&mut self, random: &mut Stream) -> Vec<String> {
        let mut changed = Vec::new();
        for (area_name, area) in &mut self.areas {
            for (name, content) in std::mem::take(&mut area.unsynced) {
                if random.random_bool(0.5) {
                    self.bytes += content.as_ref().map_or(0, |content| content.len() as u64);
                    let old = area.set(&name, content);
                    self.bytes -= old.map_or(0, |old| old.len() as u64);
                    changed.push(format!("{area_name}/{name}"));
                }
            }
        }
        changed
    }

    /// Silently overwrites or deletes a file, to simulate corruption.
    pub(super) fn damage(&mut self, area: &str, name: &str, content: Option<Content>) {
        let Some(area) = self.areas.get_mut(area) else { return };
        area.unsynced.remove(name);

        self.bytes += content.as_ref().map_or(0, |content| content.len() as u64);
        let old = area.set(name, content);
        self.bytes -= old.map_or(0, |old| old.len() as u64);
    }
}
