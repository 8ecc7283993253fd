//! The operator's changes to a simulated server's wrapping key, and the power failures that interrupt them.

use carrack_base::config::key_encryption::KeyEncryptionSettings;
use carrack_ports::error_chain::format_chain;
use carrack_startup::{Server as Node, StartError};
use rand::RngExt;

use super::Server;
use crate::{coverage::CoveragePoint, disk::POWER_FAILURE, trace::Kind, world::shared::RunContext};

const FILES: [&str; 2] = [
    concat!("file:", env!("CARGO_MANIFEST_DIR"), "/wrapping-key-1"),
    concat!("file:", env!("CARGO_MANIFEST_DIR"), "/wrapping-key-2"),
];
/// An upper bound on the changes to the key store in most migrations: one for each key, and one for the encrypted file.
const MIGRATION_CHANGES_MAX: u32 = 7;

/// A server's wrapping keys, as indexes into [`FILES`].
#[derive(Clone, Copy, Default)]
pub(super) struct WrappingKeys {
    current: Option<usize>,
    /// The key of the last successful start.
    last_started: Option<usize>,
}

impl WrappingKeys {
    /// Returns the settings. A fault can restore an old image of the disk, so the other key is always the previous one.
    pub(super) fn settings(self) -> KeyEncryptionSettings {
        let key = |index: usize| FILES[index].parse().expect("the location of a wrapping key is invalid");
        let previous = self.current.map_or(self.last_started, |current| Some(1 - current));
        KeyEncryptionSettings { wrapping_key: self.current.map(key), previous_wrapping_key: previous.map(key) }
    }
}

impl Server {
    /// Chooses the wrapping key for the next start, and may schedule a power failure during the migration. The operator
    /// changes the settings again only after the server has started with them.
    pub(super) fn begin_key_migration(&self, shared: &RunContext) -> KeyEncryptionSettings {
        let mut keys = self.process().wrapping_keys;
        if !shared.scenario.has_key_encryption {
            return keys.settings();
        }

        let mut random = shared.seed.stream(&format!("wrapping key of {} at start {}", self.host, self.starts()));
        if keys.current == keys.last_started {
            keys.current = [None, Some(0), Some(1)][random.random_range(0..3)];
        }
        let is_migration = keys.current != keys.last_started && self.has_identity();
        if is_migration {
            let text = format!("changes its wrapping key from {:?} to {:?}", keys.last_started, keys.current);
            shared.note(&self.host, Kind::Process, text);
        }

        let changes = if keys.current.and(keys.last_started).is_some() { 1 } else { MIGRATION_CHANGES_MAX };
        let crashes = is_migration && random.random_ratio(2, 3);
        self.disk.crash_after_key_changes(crashes.then(|| random.random_range(0..changes)));

        self.process().wrapping_keys = keys;
        keys.settings()
    }

    pub(super) fn finish_key_migration(&self, shared: &RunContext, started: &Result<Node, StartError>) {
        self.disk.crash_after_key_changes(None);
        let keys = self.process().wrapping_keys;
        match (started, keys.last_started, keys.current) {
            (Err(error), ..) if format_chain(error).contains(POWER_FAILURE) => {
                shared.mark(CoveragePoint::KeyMigrationCrashed);
            }
            (Ok(_), Some(old), Some(new)) if old != new => shared.mark(CoveragePoint::WrappingKeyChanged),
            (Ok(_), Some(_), None) => shared.mark(CoveragePoint::KeysDecrypted),
            _ => {}
        }

        if started.is_ok() {
            self.process().wrapping_keys.last_started = keys.current;
        }
    }
}
