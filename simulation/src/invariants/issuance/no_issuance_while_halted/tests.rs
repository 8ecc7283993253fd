//! Tests of the `no_issuance_while_halted` invariant with halts that are replicated promptly, late or never.

use std::time::Duration;

use carrack_authority::{
    State,
    federation::{CaTable, Cursor, EmergencyControls, RemoteIssuer},
    id::{KeyId, NodeId},
    key::Der,
    roots::{ca_config::CaConfig, root::RootPhase},
    spiffe::Name,
};

use super::*;
use crate::invariants::testing::{
    InvariantFixture, applied, issuance, received,
    roots::{root, state},
    stamped,
};

/// The datacenter number of the secondary `dc2`.
const SECONDARY: usize = 1;
/// The value of `ca.halt_staleness_max` in these tests.
const STALENESS_MAX: Duration = Duration::from_secs(60);
/// The time between consecutive log indexes in these tests.
const SECOND: Duration = Duration::from_secs(1);

/// A test fixture that applies entries in several datacenters, one at a time.
struct Federation {
    fixture: InvariantFixture,
    invariant: NoIssuanceWhileHalted,
}

impl Federation {
    fn new(halt_staleness_max: Option<Duration>) -> Self {
        let mut fixture = InvariantFixture::new();
        fixture.shared.scenario.federation.halt_staleness_max = halt_staleness_max;
        Self { fixture, invariant: NoIssuanceWhileHalted::default() }
    }

    /// Applies an entry `second` seconds after the start, in both true time and cluster time.
    fn apply(&mut self, datacenter: usize, second: u64, (command, outcome): (Command, Outcome)) -> &mut Self {
        self.fixture.shared.clock.set(SECOND * u32::try_from(second).unwrap());
        let stamp = self.fixture.shared.clock.now();
        let mut entry = applied("a", second, std::slice::from_ref(&command), std::slice::from_ref(&outcome));
        entry.after = stamped(second, stamp.0);

        self.invariant.on_first_apply(&self.fixture.context_for(datacenter), &entry);
        self
    }
}

fn apply(entries: &[(Command, Outcome)]) -> Federation {
    let mut federation = Federation::new(None);
    for (index, entry) in entries.iter().enumerate() {
        federation.apply(PRIMARY, index as u64, entry.clone());
    }
    federation
}

fn record(serial: u8) -> (Command, Outcome) {
    (Command::RecordIssuance(issuance(serial)), Outcome::Recorded { sequence: serial.into() })
}

fn halt(halted: bool) -> (Command, Outcome) {
    (Command::SetHalt { halted }, Outcome::Done)
}

fn record_remote_issuer() -> (Command, Outcome) {
    let issuer = RemoteIssuer {
        id: KeyId([5; 20]),
        datacenter: Name::parse("datacenter", "dc2").unwrap(),
        node: NodeId(1),
        root: KeyId([6; 20]),
        certificate: Der::from(&[1][..]),
        not_before: Timestamp(0),
        not_after: Timestamp(1),
        created: Revision(0),
    };
    (Command::RecordRemoteIssuer(Box::new(issuer)), Outcome::Done)
}

/// Returns a replication update up to the primary's `revision`. It includes the halt flag if `halted` is `Some`.
fn replicate(revision: u64, halted: Option<bool>) -> (Command, Outcome) {
    let change = halted.map_or(Change::Nothing, |is_halted| {
        let trust_domain = "x.example".parse().unwrap();
        let ca = CaTable { trust_domain, config: CaConfig::default(), roots: Vec::new(), activation: 0 };
        Change::CaAndSwitches(Box::new(ca), EmergencyControls { is_halted, tainted: Vec::new() })
    });

    let to = Cursor { revision: Revision(revision), ..Cursor::default() };
    let primary = uuid::Uuid::nil();
    let from = Cursor::default();
    let update = ReplicationUpdate { primary, table: Table::Ca, from, to, change, is_all: true };
    (Command::ReplicateFromPrimary(Box::new(update)), Outcome::Done)
}

#[test]
fn allows_records_outside_a_halt_and_a_retry_during_it() {
    apply(&[record(1), halt(true), record(1), halt(false), record(2)]).fixture.assert_holds();
}

#[test]
fn detects_a_record_during_a_halt() {
    apply(&[record(1), halt(true), record(2)]).fixture.assert_violated(NAME);
}

#[test]
fn detects_a_remote_issuer_during_a_halt() {
    apply(&[record_remote_issuer(), halt(true), halt(false)]).fixture.assert_holds();
    apply(&[halt(true), record_remote_issuer()]).fixture.assert_violated(NAME);
}

#[test]
fn detects_a_leaf_requested_during_a_halt() {
    let Federation { fixture, mut invariant } = apply(&[halt(true)]);
    invariant.on_client_event(&fixture.context(), &ClientEvent::HaltAcknowledged { datacenter: 0, is_halted: true });
    invariant.on_client_event(&fixture.context(), &received(0));
    fixture.assert_holds();

    invariant.on_client_event(&fixture.context(), &received(1));
    fixture.assert_violated(NAME);
}

#[test]
fn a_secondary_records_nothing_between_a_replicated_halt_and_resume() {
    let record_after_halt = |last| {
        let mut federation = Federation::new(None);
        federation.apply(PRIMARY, 1, halt(true)).apply(SECONDARY, 2, record(1)).apply(
            SECONDARY,
            3,
            replicate(1, Some(true)),
        );
        if last == 2 {
            federation.apply(PRIMARY, 4, halt(false)).apply(SECONDARY, 5, replicate(4, Some(false)));
        }
        federation.apply(SECONDARY, 6, record(last));
        federation
    };

    record_after_halt(1).fixture.assert_holds();
    record_after_halt(2).fixture.assert_holds();
    record_after_halt(3).fixture.assert_violated(NAME);
}

#[test]
fn a_secondary_records_only_within_the_staleness_bound() {
    let bound = (STALENESS_MAX + ISSUE_TIMEOUT).as_secs();
    let partitioned = |staleness_max, recorded_at| {
        let mut federation = Federation::new(staleness_max);
        federation.apply(SECONDARY, 1, replicate(0, Some(false))).apply(PRIMARY, 2, halt(true));
        federation.apply(SECONDARY, recorded_at, record(1));
        federation
    };

    partitioned(Some(STALENESS_MAX), 1 + bound).fixture.assert_holds();
    partitioned(Some(STALENESS_MAX), 2 + bound).fixture.assert_violated(NAME);
    partitioned(None, 2 + bound).fixture.assert_holds();

    // `ca.halt_staleness_max` does not apply to the primary datacenter.
    Federation::new(Some(STALENESS_MAX)).apply(PRIMARY, 2 + bound, record(1)).fixture.assert_holds();

    let mut reconnected = partitioned(Some(STALENESS_MAX), 1 + bound);
    reconnected.apply(PRIMARY, 80, halt(false)).apply(SECONDARY, 90, replicate(80, Some(false)));
    reconnected.apply(SECONDARY, 91, record(2)).fixture.assert_holds();
}

#[test]
fn an_update_long_after_a_halt_must_include_it() {
    let replicate_at = |second, revision| {
        let mut federation = Federation::new(Some(STALENESS_MAX));
        federation.apply(SECONDARY, 1, replicate(0, Some(false))).apply(PRIMARY, 2, halt(true));
        federation.apply(SECONDARY, second, replicate(revision, None));
        federation
    };

    replicate_at(30, 0).fixture.assert_holds();
    replicate_at(40, 2).fixture.assert_holds();
    replicate_at(40, 0).fixture.assert_violated(NAME);
}

#[test]
fn detects_a_halt_flag_that_does_not_match_the_commands() {
    let Federation { fixture, mut invariant } = apply(&[]);
    let mut entry = applied("a", 1, &[Command::SetHalt { halted: true }], &[Outcome::Done]);
    entry.after = State::default();
    invariant.on_first_apply(&fixture.context(), &entry);
    fixture.assert_holds();

    let roots = [root(KeyId([1; 20]), RootPhase::Active, 1, 1), root(KeyId([2; 20]), RootPhase::Retired, 0, 2)];
    entry.after = state(roots, Vec::new());
    invariant.on_first_apply(&fixture.context(), &entry);
    fixture.assert_violated(NAME);
}
