//! The inputs of the audit log: the differences between two states, and the identity behind a login token.

use carrack_authority::{
    Command, Entry, Outcome, State,
    access::{
        acl::{AccessorId, Token},
        acme::AcmeRecord,
    },
    audit::Transition,
    id::{FeatureLevel, Revision},
    revocation::crl::CrlStateRecord,
    state::StateRecord,
};

use crate::{logins::method, world::*};

/// The kinds of record that the audit log ignores: certificates, indexes, progress, and details of an audited record.
const BOOKKEEPING: &str = "Head RemovedMember IssuerRequest Issuance Modified ReplicationProgress Changed Forgotten \
    ServersOf HiddenToken Acknowledgement LastRotation Fence RotationProgress PendingActivation Reader Clock RolledBack \
    JoinTokenBy AdmittedBy WrittenCaConfig SourceOrder NamesOfIssuance BundleVersion Flow PortFlow RemovedBy PartnerPolling \
    DatacenterOrder DroppedTraffic \
    BannedRootKey FormerServerRoot StagedChunk AwaitedHandback FormerPosition UnloggedRoot LoginSubject Annotations \
    Imported PodBundle CrossSignature RevokedServer ReplicatedIssuer UnforwardedRevocation Login DueLogin Tombstone \
    FormerTakeover HandbackHold MeshTrust ProxyReport ProvenNode LeafNames LeafPod Party KeyRemoval ReplacedServerCa \
    ChargedRevocation ProvenPod AgentTokenPod LoginAgent PartyDetails TrustRemoval GoneLeaf Person Creator \
    OneTimeTokenCreator";

/// Checks that [`State::differences`] finds every record that a comparison of two full snapshots finds.
pub(crate) fn check_differences(transition: &Transition) {
    let Transition { before, after, .. } = transition;
    let (reported_old, reported_new): (Vec<_>, Vec<_>) = before.differences(after).into_iter().unzip();
    let old: Vec<_> = before.to_records().collect();
    let new: Vec<_> = after.to_records().collect();

    for (records, others, reported) in [(&old, &new, reported_old), (&new, &old, reported_new)] {
        for record in missing_from(others, records) {
            let is_reported = reported.iter().flatten().any(|reported| reported == record);
            assert!(is_reported || is_bookkeeping(record, transition), "the audit log misses {record:?}");
        }

        for record in reported.iter().flatten() {
            assert!(!others.contains(record), "the audit log reports the unchanged {record:?}");
        }
    }
}

/// Returns the records that `others` lacks. Both lists are in snapshot order, so a search starts at the last match.
fn missing_from<'a>(others: &[StateRecord], records: &'a [StateRecord]) -> Vec<&'a StateRecord> {
    let mut start = 0;
    let mut missing = Vec::new();
    for record in records {
        match (start..others.len()).chain(0..start).find(|position| others[*position] == *record) {
            Some(position) => start = position + 1,
            None => missing.push(record),
        }
    }
    missing
}

fn is_bookkeeping(record: &StateRecord, transition: &Transition) -> bool {
    match record {
        // The history follows from audited commands, and a handback only shortens the list in a rollback's record.
        StateRecord::Recovery(_) => true,
        StateRecord::Crl(CrlStateRecord::Crl(_) | CrlStateRecord::Report(..) | CrlStateRecord::Delivery(_))
        | StateRecord::Crl(CrlStateRecord::SubscriberToken(..))
        | StateRecord::Acme(AcmeRecord::Order(_) | AcmeRecord::Revocation(_) | AcmeRecord::DeletedCredential(..)) => {
            true
        }
        // Instances are not audited.
        StateRecord::CatalogNode(_)
        | StateRecord::Instance(_)
        | StateRecord::CheckOutputs(..)
        | StateRecord::EmptiedService(_) => true,
        // The deletion of a credential stands for the deletion of its extension.
        StateRecord::Acme(AcmeRecord::Extension(id, _)) => {
            !transition.after.access().acme().includes_common_name(AccessorId(*id))
        }
        // The deletion of a credential stands for the deletion of its accounts.
        StateRecord::Acme(AcmeRecord::Account(account)) => {
            transition.after.access().acme().credential(account.credential).is_none()
        }
        _ => {
            let text = format!("{record:?}");
            let kind = text.split('(').next().unwrap();
            BOOKKEEPING.split(' ').any(|ignored| ignored == kind)
        }
    }
}

fn log_in(level: FeatureLevel, subject: &str) -> (State, Token, Outcome) {
    let mut state = issuing();
    raise_to(&mut state, level);
    let put = Command::PutAuthMethod { expected: Revision(0), method: Box::new(method(None)) };
    assert_eq!(propose(&mut state, START, put), Outcome::Done);

    let token =
        Token { auth_method: Some(name("platform")), is_local: true, expires_at: Some(START.plus(HOUR)), ..token(5) };
    let outcome = propose(&mut state, START, Command::PutLoginToken { token: token.clone(), subject: subject.into() });
    (state, token, outcome)
}

#[test]
fn a_login_identity_survives_snapshots_and_is_removed_with_its_token() {
    let (state, token, outcome) = log_in(FeatureLevel::SUPPORTED, "alice");
    assert_eq!(outcome, Outcome::Done);

    let state = State::from_records(state.to_records()).unwrap();
    assert_eq!(state.access().acl().login_subject(token.accessor), Some("alice"));

    for command in
        [Command::DeleteToken { accessor: token.accessor }, Command::DeleteAuthMethod { name: name("platform") }]
    {
        let mut state = state.clone();
        assert_eq!(propose(&mut state, START, command), Outcome::Done);
        assert_eq!(state.access().acl().login_subject(token.accessor), None);
    }

    // Time advances in small steps, because nothing expires directly after a jump of the clock.
    let mut state = state;
    for minutes in 1..=90 {
        state.apply(state.index() + 1, &Entry { stamp: START.plus(HOUR / 60 * minutes), proposals: Vec::new() });
    }
    assert_eq!(state.access().acl().login_subject(token.accessor), None);
}

#[test]
fn a_login_identity_is_bounded_and_needs_feature_level_3() {
    for (level, subject) in [(FeatureLevel(2), "alice".to_owned()), (FeatureLevel::SUPPORTED, "a".repeat(5000))] {
        let (state, token, outcome) = log_in(level, &subject);
        assert!(matches!(outcome, Outcome::Rejected(_)) && state.access().acl().token(token.accessor, START).is_none());
    }
}
