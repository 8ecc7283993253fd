//! Which issuers a server asks for, and when.

use carrack_authority::{
    Command, State,
    ca_config::CaConfig,
    id::NodeId,
    issuer::SignedIssuer,
    plan::renew::{OwnIssuerStatus, next_root_to_request, own_issuers},
};

use crate::{
    federation::secondary,
    rotations::{done, hear},
    world::*,
};

#[test]
fn a_server_asks_for_one_issuer_at_a_time_and_under_no_root_that_is_left() {
    let mut primary = issuing();
    let mut secondary = secondary();
    hear(&mut secondary, &primary);
    done(&mut primary, start_rotation("root 1"));
    let command = publish_rotation_root(&primary, "root 2");
    done(&mut primary, command);
    hear(&mut secondary, &primary);
    let own = |state: &State| own_issuers(state, NodeId(1), state.now(), |_| true);
    assert_eq!(next_root_to_request(&own(&secondary), |_| false), Some(key_id("root 1")), "the active one first");
    done(&mut secondary, Command::RequestIssuer(issuer_request(1, "root 1", "k1")));
    assert_eq!(next_root_to_request(&own(&secondary), |_| false), None, "another request would take its place");
    let signed = SignedIssuer { certificate: der("k1"), ..signed_issuer(1, secondary.index(), START.minus(HOUR)) };
    done(&mut secondary, Command::RecordIssuer(signed));
    assert_eq!(next_root_to_request(&own(&secondary), |_| false), Some(key_id("root 2")));
    for step in [cross_cert_for, activate] {
        let command = step(&primary, "root 2");
        done(&mut primary, command);
    }
    hear(&mut secondary, &primary);
    let late = START.plus(DAY * 300);
    let own = own_issuers(&secondary, NodeId(1), late, |_| true);
    assert_eq!(
        own,
        [OwnIssuerStatus::Request { root: key_id("root 2") }],
        "the primary signs nothing more under root 1"
    );
}

#[test]
fn a_root_whose_issuer_rests_keeps_the_next_root_waiting_for_nothing() {
    let mut state = issuing();
    done(&mut state, start_rotation("root 1"));
    let command = publish_rotation_root(&state, "root 2");
    done(&mut state, command);
    let (first, second) = (key_id("root 1"), key_id("root 2"));
    let own = own_issuers(&state, NodeId(1), START.plus(DAY * 300), |_| true);
    assert_eq!(own, [OwnIssuerStatus::Request { root: first }, OwnIssuerStatus::Request { root: second }]);
    assert_eq!(next_root_to_request(&own, |_| false), Some(first));
    assert_eq!(next_root_to_request(&own, |root| *root == first), Some(second));
}

#[test]
fn an_issuer_that_clocks_made_which_were_ahead_is_replaced_at_once_however_short_issuers_live() {
    let mut state = issuing();
    raise(&mut state);
    let config = CaConfig { leaf_ttl: HOUR, intermediate_ttl: HOUR * 3, ..state.roots().ca_config().config };
    let expected = state.roots().ca_config().modified;
    done(&mut state, Command::SetCaConfig { expected, config, rotation_period: None, rotation: None });
    let ahead = HOUR * 20;
    let now = START.plus(ahead);
    done(&mut state, Command::RequestIssuer(issuer_request(1, "root 1", "issuer b")));
    let signed = SignedIssuer { certificate: der("issuer b"), ..signed_issuer(1, state.index(), now.minus(HOUR)) };
    done(&mut state, Command::RecordIssuer(signed));
    let own = |state: &State| own_issuers(state, NodeId(1), now, |_| true);
    assert!(matches!(own(&state)[..], [OwnIssuerStatus::Valid { .. }]), "the clocks are not known to be behind");
    done(&mut state, Command::RecordClocks { ahead });
    assert_eq!(own(&state), [OwnIssuerStatus::Request { root: key_id("root 1") }]);
    done(&mut state, Command::RecordClocks { ahead: DAY * 2 });
    assert!(matches!(own(&state)[..], [OwnIssuerStatus::Valid { .. }]), "the next one would begin no earlier");
}
