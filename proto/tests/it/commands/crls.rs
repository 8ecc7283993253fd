//! Samples of the commands and records for CRLs, from feature level 4.

use std::sync::Arc;

use carrack_authority::{
    Command, WatchKey,
    id::{KeyId, Revision, Serial},
    revocation::crl::{
        Crl, CrlCommand, CrlDelivery, CrlRecord, CrlReport, CrlStateRecord, DatacenterCrlReport,
        subscriber::{Subscriber, SubscriberId},
    },
    state::StateRecord,
    time::Timestamp,
};

use super::{der, name};

const ROOT: KeyId = KeyId([1; 20]);
const ISSUER: KeyId = KeyId([2; 20]);

fn crl() -> Arc<CrlRecord> {
    let this_update = Timestamp(4);
    let not_after = Timestamp(5);
    Arc::new(CrlRecord {
        crl: Crl { signer: ISSUER, root: ROOT, number: 3, this_update, not_after, der: der("crl") },
        issuer: Some(der("issuer")),
        serials: [(Serial([6; 20]), Revision(7))].into(),
        created: Revision(8),
        modified: Revision(9),
    })
}

fn subscriber() -> Subscriber {
    let id = SubscriberId::for_agent(&name("host"), "files:/etc/web");
    Subscriber { id, acknowledged: Revision(10), expires_at: Timestamp(11), subscribed_at: Timestamp(12) }
}

fn report() -> Arc<DatacenterCrlReport> {
    let report = CrlReport {
        subscribed_since: Some(Revision(13)),
        confirmed: [(name("dc1"), Revision(14))].into(),
        issuers: [(ISSUER, ROOT)].into(),
        has_consul_certificates: true,
        delivered: [ISSUER].into(),
        ready_roots: [ROOT].into(),
        late: [&subscriber()].into_iter().collect(),
        withdrawn_serials: [Serial([6; 20])].into(),
    };
    Arc::new(DatacenterCrlReport { datacenter: name("dc2"), revision: Revision(15), report })
}

pub(super) fn commands() -> impl Iterator<Item = Command> {
    let all = [
        CrlCommand::Publish(crl()),
        CrlCommand::Report(report()),
        CrlCommand::Subscribe(subscriber()),
        CrlCommand::Unsubscribe(subscriber().id),
        CrlCommand::ReleaseIssuers([ISSUER].into()),
    ];
    all.into_iter().map(Command::Crl)
}

pub(super) fn records() -> impl Iterator<Item = StateRecord> {
    let delivery = CrlDelivery {
        subscribed_since: Some(Revision(16)),
        is_started: true,
        pending_issuers: [(ISSUER, Timestamp(17))].into(),
        changes: [(Timestamp(18), Revision(19))].into(),
    };

    let all = [
        CrlStateRecord::Crl(crl()),
        CrlStateRecord::Report(report(), Timestamp(20)),
        CrlStateRecord::Subscriber(subscriber()),
        CrlStateRecord::Delivery(delivery.into()),
    ];
    let keys = [WatchKey::Crls, WatchKey::CrlReports, WatchKey::CrlSubscribers];
    all.into_iter().map(StateRecord::Crl).chain(keys.map(|key| StateRecord::Modified(key, Revision(21))))
}
