//! The admission of CRL subscribers, the waits of new issuers and roots, and their deadlines.

use std::{collections::BTreeSet, time::Duration};

use carrack_authority::{
    Command, Outcome, State,
    id::{NodeId, Revision},
    issuance::Issuance,
    plan::{
        crl::{own_report, start_gap},
        rotate::rotate,
        waits::{Detail, Presence, Release, Wait, WaitKind, Waits, waits},
    },
    revocation::crl::{
        Crl, CrlCommand, CrlGap, CrlRecord, DatacenterCrlReport, LATE_AFTER,
        subscriber::{SUBSCRIBERS_PER_AGENT_MAX, Subscriber, SubscriberId},
    },
    roots::rotation::{ACK_TIMEOUT, RotationCause, RotationRequest},
    time::Timestamp,
};

use crate::{
    federation::admit_dc2,
    rotations::{acknowledge, done, refused},
    withdrawn_issuers::first_issuer,
    world::*,
};

const NONE_ABSENT: &BTreeSet<NodeId> = &BTreeSet::new();

/// Applies a command, and passes the state through a snapshot.
fn apply(state: &mut State, command: CrlCommand) {
    done(state, Command::Crl(command));
    *state = State::from_records(state.to_records()).unwrap();
}

fn publish(state: &mut State, root: &str, signer: &str, number: u64) {
    let this_update = START.minus(DAY);
    let not_after = START.plus(DAY * 365);
    let crl = Crl { signer: key_id(signer), root: key_id(root), number, this_update, not_after, der: der("crl") };
    let (serials, created, modified) = Default::default();
    apply(state, CrlCommand::Publish(CrlRecord { crl, issuer: None, serials, created, modified }.into()));
}

/// Returns the report of a verifier that has loaded the current CRLs.
fn loaded(state: &State, verifier: &str) -> CrlCommand {
    let id = SubscriberId::for_agent(&name("host"), verifier);
    CrlCommand::Subscribe(Subscriber::new(id, state.revisions().crl_revision(), state.now().plus(DAY * 2)))
}

fn load(state: &mut State) {
    apply(state, loaded(state, "nginx"));
}

pub(crate) fn with_crls(now: Timestamp) -> State {
    let mut state = issuing();
    raise(&mut state);

    // The second entry ends the grace period after the jump in cluster time.
    [now.minus(HOUR * 2), now].into_iter().for_each(|now| advance(&mut state, now));
    ["root 1", "issuer a"].into_iter().for_each(|signer| publish(&mut state, "root 1", signer, 1));
    state
}

fn advance(state: &mut State, now: Timestamp) {
    assert_eq!(propose(state, now, Command::SetHalt { halted: false }), Outcome::Done);
}

fn can_sign(state: &State, issuer: &str) -> bool {
    let leaf = Issuance { issuer: key_id(issuer), ..issuance(1, "web", state.now()) };
    matches!(propose(&mut state.clone(), state.now(), Command::RecordIssuance(leaf)), Outcome::Recorded { .. })
}

fn release_after(state: &State, wait: Duration) -> Option<Release> {
    Waits::new(state, state.now().plus(wait), &Presence::default()).releases().pop().map(|(_, release)| release)
}

fn rotation_wait(state: &State, after: Duration) -> Option<Wait> {
    let mut waits = rotate(state, state.now().plus(after), &Presence::default()).waits.into_iter();
    waits.find(|wait| matches!(wait.kind, WaitKind::RootCrl | WaitKind::RotationCrls))
}

fn cut_off_subscribers(state: &State) -> Option<String> {
    let mut waits = waits(state, state.now(), &Presence::default()).into_iter();
    waits.find(|wait| wait.kind == WaitKind::CrlMissing).map(|wait| wait.parties.to_string())
}

fn prepare_rotation(state: &mut State, cause: RotationCause) {
    done(
        state,
        Command::StartRotation(RotationRequest { cause, is_cross_signed: false, ..rotation_from("root 1") }.into()),
    );
    done(state, publish_rotation_root(state, "root 2"));
    issuer_under(state, "root 2", "issuer b");
    publish(state, "root 2", "issuer b", 1);
    acknowledge(state);
}

#[test]
fn the_first_subscriber_needs_every_crl_and_every_datacenter() {
    let refusal = |state: &State| refused(&mut state.clone(), Command::Crl(loaded(state, "nginx")));
    let mut state = issuing();
    assert!(refusal(&state).contains("feature level 4"));

    raise(&mut state);
    for signer in ["root 1", "issuer a"] {
        assert!(refusal(&state).contains(&key_id(signer).to_string()), "{signer}");
        publish(&mut state, "root 1", signer, 1);
    }

    admit_dc2(&mut state);
    assert!(refusal(&state).contains("dc2 has not reported"));

    let mut remote = DatacenterCrlReport { datacenter: name("dc2"), revision: Revision(5), report: Default::default() };
    remote.report.issuers.insert(key_id("remote"), key_id("root 1"));
    apply(&mut state, CrlCommand::Report(remote.clone().into()));
    assert!(refusal(&state).contains(&key_id("remote").to_string()));
    publish(&mut state, "root 1", "remote", 1);

    load(&mut state);
    let since = own_report(&state, START, NONE_ABSENT).subscribed_since.unwrap();
    // The first report confirms an earlier period with subscribers, and the second one is delayed.
    for (revision, confirmed) in [(6, Revision(1)), (4, since), (7, since)] {
        assert_eq!(start_gap(&state), Some(CrlGap::Unconfirmed(name("dc2"))));
        remote.revision = Revision(revision);
        remote.report.confirmed = [(name("dc1"), confirmed)].into();
        apply(&mut state, CrlCommand::Report(remote.clone().into()));
    }
    assert!(state.revocation().crls().is_started());
}

#[test]
fn the_old_issuer_signs_until_the_subscribers_have_the_crl_of_the_renewed_one() {
    let mut state = with_crls(START.plus(DAY * 250));
    load(&mut state);

    issuer_under(&mut state, "root 1", "issuer b");
    assert_eq!(release_after(&state, DAY), None, "the deadline starts with the CRL");

    publish(&mut state, "root 1", "issuer b", 1);
    assert!(can_sign(&state, "issuer a") && !can_sign(&state, "issuer b"));
    assert_eq!(release_after(&state, DAY - HOUR), None);
    assert_eq!(release_after(&state, DAY), Some(Release::DeadlinePassed));

    let presence = Presence { absent_servers: [NodeId(1)].into(), ..Presence::default() };
    assert_eq!(Waits::new(&state, state.now(), &presence).releases(), [(key_id("issuer b"), Release::NoOtherIssuer)]);

    load(&mut state);
    assert_eq!(release_after(&state, Duration::ZERO), Some(Release::Delivered));
    apply(&mut state, CrlCommand::ReleaseIssuers([key_id("issuer b")].into()));
    assert!(!can_sign(&state, "issuer a") && can_sign(&state, "issuer b"));
}

#[test]
fn a_server_that_has_lost_the_only_issuer_key_does_not_wait() {
    let mut state = with_crls(START);
    load(&mut state);

    issuer_under(&mut state, "root 1", "issuer b");
    assert_eq!(release_after(&state, Duration::ZERO), Some(Release::NoOtherIssuer));
}

#[test]
fn a_rotation_has_a_deadline_for_subscribers_but_none_for_the_crl_of_its_root() {
    let mut state = with_crls(START);
    let mut unsubscribed = state.clone();
    prepare_rotation(&mut unsubscribed, RotationCause::Operator);
    assert_eq!(rotation_wait(&unsubscribed, Duration::ZERO), None);

    load(&mut state);
    prepare_rotation(&mut state, RotationCause::Operator);
    assert_eq!(rotation_wait(&state, ACK_TIMEOUT).unwrap().detail, Detail::CrlGap(CrlGap::Root(key_id("root 2"))));

    publish(&mut state, "root 2", "root 2", 1);
    assert!(rotation_wait(&state, ACK_TIMEOUT - HOUR).unwrap().parties.to_string().contains("agent/host/nginx"));
    assert_eq!(rotation_wait(&state, ACK_TIMEOUT), None);
}

#[test]
fn a_compromise_response_waits_briefly_and_names_the_subscribers_that_it_cuts_off() {
    let mut state = with_crls(START);
    load(&mut state);

    prepare_rotation(&mut state, RotationCause::Compromise);
    assert!(rotation_wait(&state, Duration::from_secs(29)).is_some());
    assert_eq!(rotation_wait(&state, Duration::from_secs(30)), None);
    assert_eq!(cut_off_subscribers(&state), None);

    let command = activate(&state, "root 2");
    done(&mut state, command);
    assert!(can_sign(&state, "issuer b"));
    assert_eq!(cut_off_subscribers(&state).as_deref(), Some("agent/host/nginx"));
}

#[test]
fn neither_an_older_nor_a_withdrawn_crl_returns() {
    let mut state = with_crls(START);
    let number = |state: &State| state.revocation().crls().find(&key_id("issuer a")).map(|record| record.crl.number);

    [3, 2].into_iter().for_each(|number| publish(&mut state, "root 1", "issuer a", number));
    assert_eq!(number(&state), Some(3));

    let other = state.clone();
    done(&mut state, Command::RevokeIssuer { issuer: key_id("issuer a"), reason: String::new(), is_forced: true });
    assert_eq!(other.crl_items_for(&state.crl_inventory()), []);
    publish(&mut state, "root 1", "issuer a", 4);
    assert_eq!(number(&state), None);
}

#[test]
fn a_disconnected_subscriber_is_late_despite_continuous_changes_until_its_certificate_expires() {
    let mut state = with_crls(START);
    load(&mut state);

    for second in 1..60 {
        advance(&mut state, START.plus(Duration::from_secs(second)));
        publish(&mut state, "root 1", "issuer a", 1 + second);
        assert_eq!(
            state.revocation().crls().late_subscribers(state.now()).count,
            u64::from(second > LATE_AFTER.as_secs())
        );
    }

    // A step of more than a minute counts as a jump in cluster time, which postpones every expiry.
    for minutes in 1..=48 * 60 {
        assert!(state.revocation().has_crl_subscribers(state.cluster()));
        advance(&mut state, START.plus(HOUR / 60 * minutes));
    }
    advance(&mut state, START.plus(DAY * 2 + Duration::from_secs(1)));
    assert!(!state.revocation().has_crl_subscribers(state.cluster()) && !state.revocation().crls().is_started());
}

#[test]
fn the_names_and_the_number_of_subscribers_are_bounded() {
    let mut state = with_crls(START);
    let subscribe =
        |state: &mut State, name: &str| propose(state, START, Command::Crl(loaded(state, name))) == Outcome::Done;

    assert!(!subscribe(&mut state, "$(reboot)") && !subscribe(&mut state, &"a".repeat(2000)));
    assert!((0..SUBSCRIBERS_PER_AGENT_MAX).all(|number| subscribe(&mut state, &format!("a/{number}"))));
    assert!(!subscribe(&mut state, "b"));

    let other = SubscriberId::for_agent(&name("host2"), "b");
    apply(&mut state, CrlCommand::Subscribe(Subscriber::new(other, Revision(0), START.plus(DAY))));
}

#[test]
fn a_drained_issuer_signs_until_the_subscribers_have_the_crl_of_its_replacement() {
    let mut state = with_crls(START);
    load(&mut state);

    done(&mut state, Command::DrainIssuer(first_issuer()));
    issuer_under(&mut state, "root 1", "issuer b");
    publish(&mut state, "root 1", "issuer b", 1);
    assert_eq!(release_after(&state, LATE_AFTER), None);
    assert!(can_sign(&state, "issuer a"));

    load(&mut state);
    assert_eq!(release_after(&state, Duration::ZERO), Some(Release::Delivered));
}
