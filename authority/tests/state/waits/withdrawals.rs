//! The waits before the withdrawal of an issuer, and the parties that miss a removal of trust.

use super::*;
use crate::{trust::bundle, withdrawn_issuers::first_issuer};

const DRAINED: &str = "issuer a";
const REPLACEMENT: &str = "issuer b";

fn present(state: &mut State, issuer: &str) {
    apply(state, PartyCommand::ReportIssuers(vec![(agent(), ids(&[issuer]))]));
}

fn blockers(state: &State, seconds: u64) -> Vec<WaitKind> {
    let open = waits(state, after(seconds), &Presence::default());
    open.iter().filter(|wait| wait.is_blocking()).map(|wait| wait.kind).collect()
}

/// Returns a datacenter whose agent holds a certificate of a drained issuer.
fn with_drained_issuer() -> State {
    let mut state = with_agent();

    done(&mut state, Command::DrainIssuer(first_issuer()));
    issuer_under(&mut state, OLD, REPLACEMENT);
    state
}

fn renew(state: &mut State) {
    issue(state, Issuance { issuer: key_id(REPLACEMENT), ..issuance(2, "web", START) });
}

#[test]
fn a_withdrawal_waits_for_the_renewal_and_then_for_the_reload_until_its_deadline() {
    let mut state = with_drained_issuer();
    present(&mut state, DRAINED);
    assert_eq!(blockers(&state, 600), [WaitKind::IssuerRenewal]);

    renew(&mut state);
    assert_eq!(blockers(&state, 74), [WaitKind::IssuerLoad]);
    assert_eq!(blockers(&state, 75), []);
    assert_eq!(kinds_in(WaitState::NotBlocking, &state, after(75)), [WaitKind::IssuerLoad]);

    present(&mut state, REPLACEMENT);
    assert_eq!(blockers(&state, 0), []);
}

#[test]
fn a_program_that_still_presents_a_withdrawn_issuer_is_reported() {
    let mut state = with_drained_issuer();
    present(&mut state, DRAINED);

    done(&mut state, Command::ForceIssuerWithdrawal(first_issuer()));
    assert_eq!(harms(&state, after(30)), [WaitKind::WithdrawnLeaf]);

    present(&mut state, REPLACEMENT);
    assert_eq!(harms(&state, after(30)), []);
}

#[test]
fn an_agent_is_reported_only_if_it_was_disconnected_during_a_removal_of_trust() {
    let partner = bundle("other.org", "{}");
    let removals = [
        Command::WithdrawIssuer(first_issuer()),
        Command::RevokeIssuer { issuer: key_id(DRAINED), reason: String::new(), is_forced: true },
        Command::DeleteFederatedBundle { trust_domain: partner.trust_domain.clone() },
    ];

    let mut initial = with_agent();
    report_trust(&mut initial, LoadedTrust { authorizes: true, ..LoadedTrust::from_roots(ids(&[OLD])) });
    done(&mut initial, Command::PutFederatedBundle { expected: Revision(0), bundle: Box::new(partner) });

    for removal in removals {
        for is_missed in [true, false] {
            let mut state = initial.clone();
            if is_missed {
                disconnect_from(&mut state, NodeId(1));
            }

            done(&mut state, removal.clone());
            disconnect_from(&mut state, NodeId(1));

            let expected = is_missed.then_some(WaitKind::MissedRevocation);
            assert_eq!(harms(&state, after(600)), expected.as_slice(), "{removal:?}");
        }
    }
}
