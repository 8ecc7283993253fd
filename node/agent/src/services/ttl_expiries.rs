//! Stores when each TTL check expires, so that a check that expired while the agent was down is restored as critical.
//!
//! One file has the times of all checks, so frequent updates cost one write per interval.

use std::{collections::BTreeMap, io, time::Duration};

use carrack_authority::{catalog::CheckStatus, time::Timestamp};
use carrack_base::{log, log_limiter::LogLimiter};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::{
    Services,
    files::FileId,
    record::{CheckMethod, CheckRecord},
    table::{CheckHandle, Table},
};

const FILE_NAME: &str = "ttl-expiries.json";
/// The feature level that introduced the file's format.
const FORMAT: u32 = 6;
/// More than twice the size of the file of an agent whose instances are all at their limits.
const FILE_BYTES_MAX: u64 = 16 << 20;
/// Minimum interval between writes. A check can have been updated for this long after the time in the file.
pub(super) const SAVE_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Serialize, Deserialize)]
struct TtlExpiriesFile {
    format: u32,
    saved_at: Timestamp,
    /// The checks that are not critical, by `NAMESPACE/ID`.
    checks: BTreeMap<String, Timestamp>,
}

impl TtlExpiriesFile {
    fn expiry(&self, handle: &CheckHandle, ttl: Duration) -> Timestamp {
        // A missing check received its status after the file was written.
        self.checks.get(&key_of(handle)).copied().unwrap_or(self.saved_at.plus(ttl))
    }
}

impl Services {
    /// Restarts the TTL of a check. Does nothing for a check of another kind.
    pub(super) fn restart_ttl(&self, file: FileId, check: &CheckRecord) {
        let CheckMethod::Ttl(ttl) = check.method else { return };

        self.table.lock().restart_ttl(file, &check.id, self.state_cache.now().plus(ttl));
        self.ttl_restarted.notify_one();
    }

    /// Marks each restored check as critical if its TTL has expired. The others get a full TTL, as in Consul.
    pub(super) fn restore_ttl_expiries(&self) {
        let now = self.state_cache.now();
        let stored = self.read_ttl_expiries().unwrap_or_else(|error| {
            log::error!(file = FILE_NAME, %error, "cannot read when the TTL checks expire; they keep their statuses");
            None
        });

        // A host without a hardware clock can start at an earlier time, which hides how long it was down.
        let is_clock_behind = stored.as_ref().is_some_and(|stored| now.plus(SAVE_INTERVAL) < stored.saved_at);

        let mut table = self.table.lock();
        for (handle, ttl) in live_ttl_checks(&table) {
            let expiry = stored.as_ref().map_or(now.plus(ttl), |stored| stored.expiry(&handle, ttl));
            if now < expiry.plus(SAVE_INTERVAL) && !is_clock_behind {
                table.restart_ttl(handle.file, &handle.check.id, expiry);
                self.ttl_restarted.notify_one();
                continue;
            }

            let instance = &handle.instance;
            let check = &handle.check.id;
            match table.set_result(&handle, CheckStatus::Critical, "TTL expired while the agent was not running") {
                Ok(()) => log::info!(%instance, check, "a TTL check has expired while the agent was not running"),
                Err(error) => log::warn!(%instance, check, %error, "cannot apply the expiry of a TTL check"),
            }
            self.file_outdated.notify_one();
        }
    }

    /// Keeps the file up to date until the future is dropped.
    pub(super) async fn save_ttl_expiries(&self) {
        let log_limiter = LogLimiter::default();
        loop {
            self.ttl_restarted.notified().await;
            let checks = current_expiries(&self.table.lock());
            if checks.is_empty() {
                continue;
            }

            if let Err(error) = self.write_ttl_expiries(checks).await {
                if let Some(suppressed) = log_limiter.admit("write") {
                    log::warn!(%error, suppressed, "cannot save when the TTL checks expire, so they may be critical \
                        after a restart until their next update; retrying");
                }
                self.ttl_restarted.notify_one();
            }
            sleep(SAVE_INTERVAL).await;
        }
    }

    fn read_ttl_expiries(&self) -> io::Result<Option<TtlExpiriesFile>> {
        let bytes = match self.files.read_bytes(FILE_NAME, FILE_BYTES_MAX) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            result => result?,
        };

        let file: TtlExpiriesFile = serde_json::from_slice(&bytes)?;
        if file.format != FORMAT {
            return Err(io::Error::other(format!("this release cannot read its format {}", file.format)));
        }
        Ok(Some(file))
    }

    async fn write_ttl_expiries(&self, checks: BTreeMap<String, Timestamp>) -> io::Result<()> {
        let file = TtlExpiriesFile { format: FORMAT, saved_at: self.state_cache.now(), checks };
        self.files.write_bytes(FILE_NAME.into(), Some(serde_json::to_vec(&file)?)).await
    }
}

/// Returns the TTL checks that are not critical, with their TTLs.
fn live_ttl_checks(table: &Table) -> Vec<(CheckHandle, Duration)> {
    let mut live = Vec::new();
    for (file, check) in table.checks() {
        if let CheckMethod::Ttl(ttl) = check.method
            && check.status != CheckStatus::Critical
            && let Some(handle) = table.handle(file, &check.id)
        {
            live.push((handle, ttl));
        }
    }
    live
}

fn current_expiries(table: &Table) -> BTreeMap<String, Timestamp> {
    let checks = live_ttl_checks(table);
    checks.iter().filter_map(|(handle, _)| Some((key_of(handle), table.ttl_expiry(handle)?))).collect()
}

fn key_of(handle: &CheckHandle) -> String {
    format!("{}/{}", handle.instance.namespace, handle.check.id)
}
