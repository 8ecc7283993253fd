//! When a server requests an issuer, and under which root.

use carrack_authority::{
    Command, State,
    id::NodeId,
    issuance::issuer::SignedIssuer,
    plan::renew::{OwnIssuerStatus, next_root_to_request, own_issuers},
    roots::ca_config::CaConfig,
};

use crate::{
    federation::secondary,
    rotations::{done, replicate_ca},
    world::*,
};

#[test]
fn server_requests_one_issuer_at_a_time_and_none_under_a_retired_root() {
    let mut primary = issuing();
    let mut secondary = secondary();
    replicate_ca(&mut secondary, &primary);
    done(&mut primary, start_rotation("root 1"));
    let command = publish_rotation_root(&primary, "root 2");
    done(&mut primary, command);
    replicate_ca(&mut secondary, &primary);

    let statuses = |state: &State| own_issuers(state, NodeId(1), state.now(), |_| true);
    assert_eq!(
        next_root_to_request(&statuses(&secondary), |_| false),
        Some(key_id("root 1")),
        "the active root comes first"
    );

    done(&mut secondary, Command::RequestIssuer(issuer_request(1, "root 1", "k1")));
    assert_eq!(
        next_root_to_request(&statuses(&secondary), |_| false),
        None,
        "a second request would replace the first"
    );

    let signed = SignedIssuer { certificate: der("k1"), ..signed_issuer(1, secondary.index(), START.minus(HOUR)) };
    done(&mut secondary, Command::RecordIssuer(signed));
    assert_eq!(next_root_to_request(&statuses(&secondary), |_| false), Some(key_id("root 2")));

    for step in [cross_cert_for, activate] {
        let command = step(&primary, "root 2");
        done(&mut primary, command);
    }
    replicate_ca(&mut secondary, &primary);

    let late = START.plus(DAY * 300);
    let statuses = own_issuers(&secondary, NodeId(1), late, |_| true);
    assert_eq!(
        statuses,
        [OwnIssuerStatus::Request { root: key_id("root 2") }],
        "the primary signs nothing more under root 1"
    );
}

#[test]
fn root_in_backoff_does_not_block_the_request_for_the_next_root() {
    let mut state = issuing();
    done(&mut state, start_rotation("root 1"));
    let command = publish_rotation_root(&state, "root 2");
    done(&mut state, command);

    let first = key_id("root 1");
    let second = key_id("root 2");
    let statuses = own_issuers(&state, NodeId(1), START.plus(DAY * 300), |_| true);
    assert_eq!(statuses, [OwnIssuerStatus::Request { root: first }, OwnIssuerStatus::Request { root: second }]);
    assert_eq!(next_root_to_request(&statuses, |_| false), Some(first));
    assert_eq!(next_root_to_request(&statuses, |root| *root == first), Some(second));
}

#[test]
fn issuer_signed_while_clocks_were_ahead_is_replaced_immediately_even_with_a_short_ttl() {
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

    let statuses = |state: &State| own_issuers(state, NodeId(1), now, |_| true);
    assert!(matches!(statuses(&state)[..], [OwnIssuerStatus::Valid { .. }]), "the clocks are not known to be behind");

    done(&mut state, Command::RecordClocks { ahead });
    assert_eq!(statuses(&state), [OwnIssuerStatus::Request { root: key_id("root 1") }]);

    done(&mut state, Command::RecordClocks { ahead: DAY * 2 });
    assert!(
        matches!(statuses(&state)[..], [OwnIssuerStatus::Valid { .. }]),
        "a replacement would not be valid any earlier"
    );
}
