//! Tracks the current problems with managed certificate files, so that the process can report them in its status.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use parking_lot::Mutex;

/// The kind of problem that a managed directory can have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LeafFileProblemKind {
    /// The certificate could not be renewed, or the files could not be written.
    Files,
    /// The reload hook failed, so the consuming program may still use the old files.
    ReloadHook,
}

/// The current problems of all certificate directories that a process manages.
#[derive(Debug, Default)]
pub struct LeafFileProblems(Mutex<BTreeMap<(PathBuf, LeafFileProblemKind), String>>);

impl LeafFileProblems {
    /// Records a problem, or clears it if `problem` is `None`.
    pub(crate) fn set(&self, directory: &Path, kind: LeafFileProblemKind, problem: Option<String>) {
        let mut problems = self.0.lock();
        match problem {
            Some(problem) => problems.insert((directory.into(), kind), problem),
            None => problems.remove(&(directory.into(), kind)),
        };
    }

    /// Returns the number of directories whose files are out of date, and the number whose reload hook has failed.
    pub fn counts(&self) -> [usize; 2] {
        let problems = self.0.lock();
        [LeafFileProblemKind::Files, LeafFileProblemKind::ReloadHook]
            .map(|kind| problems.keys().filter(|(_, problem_kind)| *problem_kind == kind).count())
    }

    /// Returns all problems joined into one message, or `None` if there are none.
    pub fn text(&self) -> Option<String> {
        let problems = self.0.lock();
        let texts: Vec<&str> = problems.values().map(String::as_str).collect();
        (!texts.is_empty()).then(|| texts.join("; "))
    }
}
