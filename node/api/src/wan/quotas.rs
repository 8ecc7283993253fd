//! Per-datacenter rate and concurrency limits on the WAN port. A datacenter that sends too many requests exhausts only
//! its own quota.

use std::{collections::BTreeMap, sync::Arc};

use carrack_authority::{State, federation::DATACENTERS_MAX, spiffe::Name, x509::ServerId};
use carrack_base::limits::RateLimiter;
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit},
    time::Instant,
};
use tonic::Status;

use super::callers::is_revoked;

/// Maximum number of open replication streams. A secondary's leader replicates seven tables, and during a leader change
/// the previous leader's streams are still open.
const STREAMS_MAX: usize = 32;
/// Maximum number of concurrent signing requests. A signature with the root key takes about a millisecond.
const SIGNATURES_MAX: usize = 4;
/// Maximum number of concurrent forwarded client requests. Each may be a blocking query, and each server of the calling
/// datacenter may forward a few hundred.
const CALLS_MAX: usize = 512;
/// Rate limit for signing requests. A new datacenter needs an issuer for each of its servers within a few seconds.
const SIGNATURES_PER_SECOND: u32 = 4;
/// Rate limit for address announcements. A datacenter announces its addresses when they change, and each change is
/// replicated to all other datacenters.
const ANNOUNCEMENTS_PER_SECOND: u32 = 1;
/// Rate limit for rotation progress reports. A datacenter reports each step of a root rotation, and each report becomes
/// a Raft log entry here.
const PROGRESS_REPORTS_PER_SECOND: u32 = 4;
/// Rate limit for status reports from one secondary datacenter. Its leader sends at most four per second, and a former
/// leader may still be sending.
const REPORTS_PER_SECOND: u32 = 8;
/// Rate limit for batches of forwarded revocations. Each batch becomes a Raft log entry here.
const REVOCATION_BATCHES_PER_SECOND: u32 = 16;
/// Rate limit for the requests that exchange CRLs. A secondary sends at most 45 per second.
const CRL_REQUESTS_PER_SECOND: u32 = 64;

/// The rate and concurrency limits of one calling datacenter.
pub struct DatacenterQuota {
    streams: Arc<Semaphore>,
    signatures: Semaphore,
    calls: Semaphore,
    signing: RateLimiter,
    announcing: RateLimiter,
    rotation_progress: RateLimiter,
    reporting: RateLimiter,
    revoking: RateLimiter,
    crls: RateLimiter,
}

impl Default for DatacenterQuota {
    fn default() -> Self {
        Self {
            streams: Arc::new(Semaphore::new(STREAMS_MAX)),
            signatures: Semaphore::new(SIGNATURES_MAX),
            calls: Semaphore::new(CALLS_MAX),
            signing: RateLimiter::default(),
            announcing: RateLimiter::default(),
            rotation_progress: RateLimiter::default(),
            reporting: RateLimiter::default(),
            revoking: RateLimiter::default(),
            crls: RateLimiter::default(),
        }
    }
}

fn too_many(what: &str) -> Status {
    Status::resource_exhausted(format!(
        "too many {what} from the calling datacenter, which has reached its rate or concurrency limit; the \
         request will be retried later"
    ))
}

impl DatacenterQuota {
    /// Acquires a permit for a replication stream. The caller holds it until the stream closes.
    pub(crate) fn try_acquire_stream(&self) -> Result<OwnedSemaphorePermit, Status> {
        self.streams.clone().try_acquire_owned().map_err(|_| too_many("streams"))
    }

    /// Applies the rate limit for signing requests, and acquires a permit for one.
    pub(crate) fn try_acquire_signature(&self) -> Result<SemaphorePermit<'_>, Status> {
        let admitted = self.signing.try_acquire(SIGNATURES_PER_SECOND, Instant::now());
        admitted.map_err(|_| too_many("signing requests"))?;
        self.signatures.try_acquire().map_err(|_| too_many("signing requests"))
    }

    /// Acquires a permit for a forwarded client request.
    pub(crate) fn try_acquire_forwarded_request(&self) -> Result<SemaphorePermit<'_>, Status> {
        self.calls.try_acquire().map_err(|_| too_many("forwarded client requests"))
    }

    /// Applies the rate limit for address announcements.
    pub(crate) fn admit_announcement(&self) -> Result<(), Status> {
        let admitted = self.announcing.try_acquire(ANNOUNCEMENTS_PER_SECOND, Instant::now());
        admitted.map_err(|_| too_many("announcements"))
    }

    /// Applies the rate limit for status reports.
    pub(crate) fn admit_report(&self) -> Result<(), Status> {
        self.reporting.try_acquire(REPORTS_PER_SECOND, Instant::now()).map_err(|_| too_many("reports"))
    }

    /// Applies the rate limit for forwarded revocations.
    pub(crate) fn admit_revocations(&self) -> Result<(), Status> {
        let admitted = self.revoking.try_acquire(REVOCATION_BATCHES_PER_SECOND, Instant::now());
        admitted.map_err(|_| too_many("forwarded revocations"))
    }

    pub(crate) fn admit_crl_request(&self) -> Result<(), Status> {
        self.crls.try_acquire(CRL_REQUESTS_PER_SECOND, Instant::now()).map_err(|_| too_many("requests for CRLs"))
    }

    /// Applies the rate limit for rotation progress reports.
    pub(crate) fn admit_rotation_progress(&self) -> Result<(), Status> {
        let admitted = self.rotation_progress.try_acquire(PROGRESS_REPORTS_PER_SECOND, Instant::now());
        admitted.map_err(|_| too_many("rotation progress reports"))
    }
}

/// The quotas of all datacenters that have sent a request.
#[derive(Default)]
pub struct DatacenterQuotas {
    members: QuotaTable,
    revoked_servers: QuotaTable,
}

type QuotaTable = Mutex<BTreeMap<Name, Arc<DatacenterQuota>>>;

impl DatacenterQuotas {
    /// Returns the quota of a datacenter. The name is authenticated by mTLS, so only known datacenters get an entry.
    pub fn for_datacenter(&self, datacenter: &Name) -> Arc<DatacenterQuota> {
        Self::find_or_create(&self.members, datacenter)
    }

    /// Returns the quota for a method that revoked servers may call. They have a separate quota, so that their requests
    /// cannot keep the revocation from their datacenter's leader.
    pub(super) fn for_caller(&self, state: &State, caller: &ServerId) -> Arc<DatacenterQuota> {
        let table = if is_revoked(state, caller) { &self.revoked_servers } else { &self.members };
        Self::find_or_create(table, &caller.datacenter)
    }

    fn find_or_create(table: &QuotaTable, datacenter: &Name) -> Arc<DatacenterQuota> {
        let mut quotas = table.lock();
        if quotas.len() >= 2 * DATACENTERS_MAX {
            // Evict the quotas that are not in use, such as those of removed datacenters.
            quotas.retain(|_, quota| Arc::strong_count(quota) > 1);
        }

        quotas.entry(datacenter.clone()).or_default().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> Name {
        Name::parse("datacenter", text).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn exhausting_one_datacenters_quota_does_not_affect_another() {
        let quotas = DatacenterQuotas::default();
        let greedy = quotas.for_datacenter(&name("dc2"));
        let modest = quotas.for_datacenter(&name("dc3"));

        let streams: Vec<_> = (0..STREAMS_MAX).map(|_| greedy.try_acquire_stream().unwrap()).collect();
        let calls: Vec<_> = (0..CALLS_MAX).map(|_| greedy.try_acquire_forwarded_request().unwrap()).collect();
        while greedy.try_acquire_signature().is_ok() {}
        while greedy.admit_announcement().is_ok() {}

        for refused in [
            greedy.try_acquire_stream().map(drop),
            greedy.try_acquire_forwarded_request().map(drop),
            greedy.try_acquire_signature().map(drop),
            greedy.admit_announcement(),
        ] {
            assert_eq!(refused.unwrap_err().code(), tonic::Code::ResourceExhausted);
        }
        assert!(
            quotas.for_datacenter(&name("dc2")).try_acquire_stream().is_err(),
            "connections from one datacenter should share a quota"
        );
        assert!(modest.try_acquire_stream().is_ok() && modest.try_acquire_forwarded_request().is_ok());
        assert!(modest.try_acquire_signature().is_ok() && modest.admit_announcement().is_ok());

        drop((streams, calls));
        assert!(greedy.try_acquire_stream().is_ok() && greedy.try_acquire_forwarded_request().is_ok());

        tokio::time::advance(std::time::Duration::from_secs(2)).await;
        assert!(greedy.try_acquire_signature().is_ok() && greedy.admit_announcement().is_ok());
    }
}
