//! The bounds and the lifetimes of ACME records.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    Command, Outcome, State,
    access::{
        acl::{ServiceIdentity, Token},
        acme::*,
    },
    id::{FeatureLevel, NodeId, Revision},
    issuance::{Grant, Holder, HolderId, Issuance, service_names::NameAssignment},
    time::Timestamp,
};
use uuid::Uuid;

use crate::{
    rotations::{done, refused},
    world::*,
};

const CREDENTIAL: u128 = 700;

fn create_credential(number: u128) -> Command {
    let service_identities = vec![ServiceIdentity { service: name("web"), datacenters: Vec::new() }];
    let token = Token { is_local: true, service_identities, ..token(number) };
    let credential = AcmeCredential { id: token.accessor, service: name("web"), salt: [1; 32], is_exposed: false };
    Command::Acme(AcmeCommand::CreateCredential(Box::new(NewCredential {
        token,
        credential,
        key: Some(sealed(&[(1, "a")])),
    })))
}

fn create_account(number: usize) -> Command {
    Command::Acme(AcmeCommand::CreateAccount(Box::new(AcmeAccount {
        id: id(number),
        credential: accessor(CREDENTIAL),
        key: AccountKey(number.to_string()),
        contacts: Vec::new(),
        is_deactivated: false,
        busy_until: Timestamp::EPOCH,
    })))
}

fn id(number: usize) -> Uuid {
    Uuid::from_u128(number as u128)
}

fn create_order(number: usize, account: usize) -> Command {
    let names = ["web.internal".parse().unwrap()].into();
    let expires_at = Timestamp::EPOCH;
    let order = AcmeOrder {
        id: id(number),
        account: id(account),
        names,
        not_after: None,
        replaces: None,
        expires_at,
        leaf: None,
    };
    Command::Acme(AcmeCommand::CreateOrder(Box::new(order)))
}

fn finalization(state: &State, order: usize, number: u64) -> Finalization {
    let slot = state.access().acme().order(id(order)).unwrap().slot().into();
    let grant = Arc::new(Grant::Token(accessor(CREDENTIAL)));
    let holder_id = HolderId::Login(accessor(CREDENTIAL));
    let issuance =
        Issuance { grant, holder: Arc::new(Holder { id: holder_id, slot }), ..issuance(number, "web", state.now()) };
    Finalization {
        order: id(order),
        issuance,
        names: ["web.internal".parse().unwrap()].into(),
        certificate: der("leaf"),
    }
}

fn finalize(state: &mut State, finalization: Finalization) -> Outcome {
    propose(state, state.now(), Command::Acme(AcmeCommand::Finalize(Box::new(finalization))))
}

fn obtain(state: &mut State, number: usize) {
    done(state, create_order(number, 0));
    let finalization = finalization(state, number, number as u64);
    assert!(matches!(finalize(state, finalization), Outcome::Recorded { .. }));
}

/// Returns a state with one credential and the account 0.
fn with_account() -> State {
    let mut state = issuing();
    raise(&mut state);
    let names = ["web.internal".parse().unwrap()].into();
    done(&mut state, NameAssignment { expected: Revision(0), service: name("web"), names, takes_over: false }.into());

    assert_eq!(create_credential(CREDENTIAL).level(), FeatureLevel(4));
    done(&mut state, create_credential(CREDENTIAL));
    done(&mut state, create_account(0));
    state
}

fn advance(state: &mut State, by: Duration) {
    let end = state.now().plus(by);
    while state.now() < end {
        propose(state, state.now().plus(Duration::from_secs(50)), Command::SetHalt { halted: false });
    }
}

#[test]
fn an_order_gets_one_certificate_and_is_removed_by_age_by_count_and_with_its_token() {
    let mut state = with_account();
    obtain(&mut state, 1);

    let [retry, second] = [1, 2].map(|number| finalization(&state, 1, number));
    assert_eq!(finalize(&mut state, retry), Outcome::Recorded { sequence: 1 });
    assert!(matches!(finalize(&mut state, second), Outcome::Rejected(_)));

    (2..=ORDERS_PER_ACCOUNT_MAX + 1).for_each(|number| done(&mut state, create_order(number, 0)));
    assert!(
        state.access().acme().order(id(1)).is_none()
            && state.access().acme().orders_of(id(0)).count() == ORDERS_PER_ACCOUNT_MAX
    );
    assert!(State::from_records(state.to_records()).unwrap().to_records().eq(state.to_records()));

    let mut deleted = state.clone();
    done(&mut deleted, Command::DeleteToken { accessor: accessor(CREDENTIAL) });
    assert!(matches!(Vec::from_iter(deleted.access().acme().to_records())[..], [AcmeRecord::Key(_)]));
    assert!(matches!(finalize(&mut deleted, finalization(&state, 2, 2)), Outcome::Rejected(_)));

    advance(&mut state, ORDER_TTL);
    assert!(!state.access().acme().to_records().any(|record| matches!(record, AcmeRecord::Order(_))));
}

#[test]
fn a_full_credential_evicts_its_longest_idle_account_without_a_leaf() {
    let mut state = with_account();
    obtain(&mut state, 1);
    (1..ACCOUNTS_PER_CREDENTIAL_MAX).for_each(|number| done(&mut state, create_account(number)));

    assert!(refused(&mut state, create_account(20_000)).contains("ACME accounts in use of this credential"));

    advance(&mut state, ORDER_TTL);
    done(&mut state, create_order(2, 1));
    done(&mut state, create_account(20_000));
    assert_eq!(
        [0, 1, 2, 3].map(|number| state.access().acme().account(id(number)).is_some()),
        [true, true, false, true]
    );
}

#[test]
fn a_credentials_revocations_have_a_quota_and_an_operator_can_still_ban_a_key() {
    let mut state = with_account();
    let last = REVOCATIONS_PER_CREDENTIAL_MAX + 1;
    let revoke = |number: usize| {
        Command::Acme(AcmeCommand::Revoke { serial: serial(number as u64), reason: "superseded".into() })
    };

    (1..=last).for_each(|number| obtain(&mut state, number));
    (1..last).for_each(|number| done(&mut state, revoke(number)));
    assert!(refused(&mut state, revoke(last)).contains("ACME revocations of this credential"));

    done(
        &mut state,
        Command::RevokeLeaf { serial: serial(last as u64), until: START.plus(DAY), reason: "Key compromise".into() },
    );
    advance(&mut state, DAY + HOUR);
    assert_eq!(
        [1, last].map(|number| state.access().acme().is_compromised(digest(&format!("key {number}")))),
        [false, true]
    );

    done(&mut state, create_order(last + 1, 0));
    let mut renewal = finalization(&state, last + 1, 5000);
    renewal.issuance.public_key = digest(&format!("key {last}"));
    assert!(format!("{:?}", finalize(&mut state, renewal)).contains("compromised"));
}

#[test]
fn credentials_from_before_and_during_a_compromise_are_exposed() {
    let mut state = with_account();
    done(&mut state, Command::CreateJoinToken(join_token("b", START.plus(HOUR))));
    let mut server = admit("b");
    server.supports = FeatureLevel::SUPPORTED;
    assert_eq!(
        propose(&mut state, START, Command::AdmitServer(Box::new(server))),
        Outcome::Admitted { node: NodeId(2) }
    );

    let exposed =
        |state: &State| Vec::from_iter(state.access().acme().credentials().map(|credential| credential.is_exposed));
    assert_eq!(exposed(&state), [false]);

    done(&mut state, Command::ReportCompromise { datacenter: name("dc1"), node: NodeId(2), reason: "stolen".into() });
    done(&mut state, create_credential(CREDENTIAL + 1));
    assert_eq!(exposed(&state), [true, true]);

    obtain(&mut state, 1);
    done(&mut state, Command::DeleteToken { accessor: accessor(CREDENTIAL) });
    let mut state = State::from_records(state.to_records()).unwrap();
    assert_eq!(
        Vec::from_iter(state.access().acme().deleted_credentials().map(|credential| credential.id)),
        [accessor(CREDENTIAL)]
    );

    advance(&mut state, 4 * DAY);
    assert_eq!(state.access().acme().deleted_credentials().count(), 0, "the credential's last leaf has expired");
}
