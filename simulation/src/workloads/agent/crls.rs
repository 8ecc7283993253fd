//! A verifier that subscribes to CRLs through its agent. Like a program that reads a CRL file, it takes time to reload,
//! and keeps enforcing its last set while the agent is down or disconnected.

use std::time::Duration;

use carrack_authority::{
    id::{KeyId, Serial},
    time::Timestamp,
};
use rand::RngExt;
use tokio::time::{sleep, timeout};
use x509_parser::{extensions::ParsedExtension, parse_x509_crl, pem::Pem};

use super::AgentWorker;
use crate::{
    invariants::crl_model::{LoadedCrls, SUBSCRIBER},
    trace::Kind,
};

/// Interval at which the verifier checks whether its own certificate is due for renewal.
const RENEWAL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn run(mut worker: AgentWorker) {
    let shared = worker.shared.clone();
    let agent = worker.agent.clone();
    let is_enforcing = shared.workload_record().crls.is_enforcing(&agent.host);

    // Some first subscriptions race with faults and rotations.
    if !is_enforcing && worker.random.random_ratio(1, 3) {
        sleep(Duration::from_millis(worker.random.random_range(0..20_000))).await;
    }

    let Some(caches) = agent.caches() else { return };
    let subscription = caches.followed.crls().subscribe(SUBSCRIBER, is_enforcing);
    let mut loaded = None;
    let mut renew_at = Timestamp::EPOCH;

    loop {
        let now = shared.clock.now();
        let ttl = shared.scenario.ca.leaf_ttl;
        if renew_at <= now {
            subscription.set_expiry(now.plus(ttl));
            renew_at = now.plus(ttl / 2);
        }

        let Ok(set) = timeout(RENEWAL_CHECK_INTERVAL, subscription.next(loaded.as_ref())).await else { continue };
        let reload_millis_max = if worker.random.random_ratio(1, 3) { 5000 } else { 500 };
        sleep(Duration::from_millis(worker.random.random_range(0..reload_millis_max))).await;
        worker.is_awake().await;

        let crls = parse(&set.pem);
        let sizes = Vec::from_iter(crls.iter().map(|(signer, serials)| format!("{signer} ({})", serials.len())));
        shared.note(&agent.host, Kind::Client, format!("loads the CRLs of revision {}: {sizes:?}", set.revision));
        shared.count_operation("load CRLs", true);

        shared.workload_record().crls.load(&shared, &agent, set.revision, crls);
        subscription.acknowledge(&set);
        loaded = Some(set);
    }
}

/// Reads a CRL file without carrack's own parser.
pub(super) fn parse(pem: &str) -> LoadedCrls {
    let crls = Pem::iter_from_buffer(pem.as_bytes()).map(|block| {
        let block = block.expect("the CRL file is not valid PEM");
        let (_, crl) = parse_x509_crl(&block.contents).expect("a CRL is not valid DER");

        let signer = crl.extensions().iter().find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::AuthorityKeyIdentifier(identifier) => {
                Some(KeyId::from_identifier(identifier.key_identifier.as_ref()?.0))
            }
            _ => None,
        });
        let serials = crl.iter_revoked_certificates().map(|entry| {
            // DER omits leading zeros.
            let mut octets = [0; 20];
            octets.iter_mut().rev().zip(entry.raw_serial().iter().rev()).for_each(|(octet, read)| *octet = *read);
            Serial(octets)
        });

        (signer.expect("a CRL has no authority key identifier"), serials.collect())
    });
    crls.collect()
}
