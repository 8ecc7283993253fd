//! What is wrong with kept files now, for whoever shows the state of the process that keeps them.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
};

/// What can be wrong with the files of a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Of {
    /// They are not renewed, or not written.
    Files,
    /// The program that reads them has not heard of them.
    Program,
}

/// The troubles of all directories that a process keeps.
#[derive(Debug, Default)]
pub struct Troubles(Mutex<BTreeMap<(PathBuf, Of), String>>);

impl Troubles {
    /// Notes a trouble, or that it is over.
    pub(super) fn set(&self, directory: &Path, of: Of, trouble: Option<String>) {
        let mut troubles = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match trouble {
            Some(trouble) => troubles.insert((directory.into(), of), trouble),
            None => troubles.remove(&(directory.into(), of)),
        };
    }

    /// All of them as one text; `None`: there is none.
    pub fn text(&self) -> Option<String> {
        let troubles = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let texts: Vec<&str> = troubles.values().map(String::as_str).collect();
        (!texts.is_empty()).then(|| texts.join("; "))
    }
}
