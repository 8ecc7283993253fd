//! JWT-SVID keys sign once every datacenter publishes them. Federated bundles replicate to every datacenter.

use carrack_authority::{
    Command, State, WatchKey,
    federation::{KnownServers, Table},
    id::{FeatureLevel, NodeId, Revision},
    issuance::trust::{
        ALL_BUNDLES_BYTES_MAX, BUNDLE_BYTES_MAX, FederatedBundle, JWT_KEY_GRACE_PERIOD, JWT_KEY_SIGNING_PERIOD,
        JWT_SVID_TTL_MAX, JwtKey, KEYS_PER_SERVER_MAX, LEVEL_2_BUNDLE_BYTES_MAX,
    },
    key::{Der, KeyKind, PublicKey},
    levels::readers::Reader,
    plan::waits::{Presence, WaitKind, WaitState, jwt_signing_key, waits},
};

use crate::{
    federation::{SECONDARY, admit_dc2, follow, secondary},
    rotations::{done, refused},
    world::*,
};

fn public_key(of: &str) -> PublicKey {
    PublicKey { kind: KeyKind::EcP256, spki: der(of), id: key_id(of) }
}

pub(crate) fn publish(datacenter: &str, node: u64, key: &str) -> Command {
    Command::PublishJwtKey(Box::new(JwtKey::new(name(datacenter), NodeId(node), public_key(key))))
}

fn state_at_latest_level() -> State {
    let mut state = issuing();
    raise(&mut state);
    state
}

/// Two datacenters; the second one has one server.
fn federated() -> (State, State) {
    let mut primary = state_at_latest_level();
    admit_dc2(&mut primary);
    let servers = KnownServers { present: [NodeId(1)].into(), next: NodeId(2) };
    done(&mut primary, Command::AnnounceServersOf { datacenter: name("dc2"), cluster: SECONDARY, servers });

    let mut dc2 = secondary();
    raise(&mut dc2);
    (primary, dc2)
}

#[test]
fn a_key_signs_once_every_datacenter_publishes_it() {
    let (mut primary, mut dc2) = federated();
    done(&mut primary, publish("dc1", 1, "a"));
    done(&mut primary, publish("dc2", 1, "b"));

    let signs = |state: &State, key: &str| {
        state.issuance().jwt_key(&key_id(key)).map(|record| jwt_signing_key([&**record], state.now()).is_some())
    };
    assert_eq!((signs(&primary, "a"), signs(&dc2, "a")), (Some(false), None));

    while follow(&primary, &mut dc2, Table::Policies) {}
    let waiting = dc2.issuance().jwt_keys_to_confirm(dc2.cluster());
    assert_eq!((waiting.len(), signs(&dc2, "b")), (2, Some(false)), "the primary does not know that it is published");

    for key in waiting {
        let confirmed = primary.issuance().jwt_key_confirmation(&key, &name("dc2")).unwrap();
        done(&mut primary, confirmed);
        assert_eq!(primary.issuance().jwt_key_confirmation(&key, &name("dc2")), None, "a key is confirmed only once");
    }

    while follow(&primary, &mut dc2, Table::Policies) {}
    assert_eq!([signs(&primary, "a"), signs(&primary, "b"), signs(&dc2, "a"), signs(&dc2, "b")], [Some(true); 4]);
    assert!(refused(&mut dc2, publish("dc2", 1, "c")).contains("primary"));
}

#[test]
fn jwt_keys_are_checked_for_owner_key_type_and_per_server_limit() {
    let (mut primary, _) = federated();
    assert!(refused(&mut primary, publish("dc1", 2, "a")).contains("server 2"));
    assert!(refused(&mut primary, publish("dc2", 7, "a")).contains("server 7 in the server list"));
    assert!(refused(&mut primary, publish("dc3", 1, "a")).contains("server 1 in the server list"));

    let mut ed25519_key = JwtKey::new(name("dc1"), NodeId(1), public_key("a"));
    ed25519_key.public_key.kind = KeyKind::Ed25519;
    assert!(refused(&mut primary, Command::PublishJwtKey(Box::new(ed25519_key))).contains("ed25519"));

    for number in 0..KEYS_PER_SERVER_MAX {
        done(&mut primary, publish("dc1", 1, &format!("k{number}")));
        // A retry after a lost response succeeds.
        done(&mut primary, publish("dc1", 1, &format!("k{number}")));
    }
    assert!(refused(&mut primary, publish("dc1", 1, "one more")).contains("JWT-SVID signing keys of one server"));
    assert!(refused(&mut primary, publish("dc2", 1, "k0")).contains("exists"));
}

#[test]
fn jwt_key_stays_published_after_signing_stops_unless_its_server_is_compromised() {
    let (mut primary, mut dc2) = federated();
    done(&mut primary, publish("dc1", 1, "a"));
    done(&mut primary, publish("dc2", 1, "b"));
    let key = primary.issuance().jwt_key(&key_id("a")).unwrap().clone();
    assert_eq!(key.signs_until, primary.now().plus(JWT_KEY_SIGNING_PERIOD));
    assert_eq!(key.not_after, key.signs_until.plus(JWT_KEY_GRACE_PERIOD));

    // A removed server stops signing. Its key stays published until its tokens expire.
    let servers = KnownServers { present: [NodeId(2)].into(), next: NodeId(3) };
    done(&mut primary, Command::AnnounceServersOf { datacenter: name("dc2"), cluster: SECONDARY, servers });
    let removed = primary.issuance().jwt_key(&key_id("b")).unwrap();
    assert_eq!((removed.signs_until, removed.not_after), (primary.now(), primary.now().plus(JWT_SVID_TTL_MAX)));
    while follow(&primary, &mut dc2, Table::Policies) {}
    assert_eq!(dc2.issuance().jwt_keys().count(), 2);

    // A compromised server's key is removed immediately, in every datacenter.
    let reason = "stolen".to_owned();
    done(&mut primary, Command::ReportCompromise { datacenter: name("dc2"), node: NodeId(1), reason });
    while follow(&primary, &mut dc2, Table::Policies) {}
    assert_eq!((primary.issuance().jwt_keys().count(), dc2.issuance().jwt_keys().count()), (1, 1));

    // After a clock jump, nothing expires until the servers have run for an hour.
    let end = key.not_after.plus(HOUR);
    for minute in (0..62).rev() {
        let stamp = end.minus(std::time::Duration::from_secs(60 * minute));
        propose(&mut primary, stamp, Command::SetHalt { halted: false });
    }
    assert_eq!(primary.issuance().jwt_keys().count(), 0);

    while follow(&primary, &mut dc2, Table::Policies) {}
    assert_eq!(dc2.issuance().jwt_keys().count(), 0);
}

#[test]
fn removed_datacenter_does_not_block_jwt_key_confirmation() {
    let (mut primary, _) = federated();
    done(&mut primary, publish("dc1", 1, "a"));

    done(&mut primary, Command::RemoveDatacenter { name: name("dc2") });
    assert!(primary.issuance().jwt_key(&key_id("a")).unwrap().unconfirmed.is_empty());
}

#[test]
fn bundle_sequence_increases_exactly_when_the_content_changes() {
    let mut state = state_at_latest_level();
    done(&mut state, publish("dc1", 1, "a"));
    let first = state.roots().bundle_sequence();
    assert!(first >= state.now().0 / 1000, "the sequence must also increase after a restore");

    done(&mut state, start_rotation("root 1"));
    assert_eq!(state.roots().bundle_sequence(), first);

    let published = publish_rotation_root(&state, "root 2");
    done(&mut state, published);
    let second = state.roots().bundle_sequence();
    assert!(second > first);

    let cross_sign = cross_cert_for(&state, "root 2");
    done(&mut state, cross_sign);
    assert_eq!(state.roots().bundle_sequence(), second, "cross-signed certificates are not part of the bundle");

    done(&mut state, Command::DeleteJwtKey { key: key_id("a") });
    assert!(state.roots().bundle_sequence() > second);

    let records: Vec<_> = state.to_records().collect();
    assert_eq!(State::from_records(records).unwrap().roots().bundle_sequence(), state.roots().bundle_sequence());
}

pub(crate) fn bundle(trust_domain: &str, document: &str) -> FederatedBundle {
    FederatedBundle {
        trust_domain: trust_domain.parse().unwrap(),
        document: document.into(),
        endpoint: None,
        received_at: START,
        created: Revision(0),
        modified: Revision(0),
    }
}

#[test]
fn federated_bundles_are_validated_and_replicated() {
    let (mut primary, mut dc2) = federated();
    let put = |expected: u64, bundle: FederatedBundle| Command::PutFederatedBundle {
        expected: Revision(expected),
        bundle: Box::new(bundle),
    };

    done(&mut primary, put(0, bundle("other.org", "{1}")));
    let conflict = refused(&mut primary, put(0, bundle("other.org", "{2}")));
    assert!(conflict.contains("other.org"), "{conflict}");

    let own = primary.cluster().identity().unwrap().trust_domain.to_string();
    assert!(refused(&mut primary, put(0, bundle(&own, "{}"))).contains("the trust domain is the local one"));
    let long = "x".repeat(BUNDLE_BYTES_MAX + 1);
    assert!(refused(&mut primary, put(0, bundle("long.org", &long))).contains("bytes"));

    let large = || put(0, bundle("large.org", &"x".repeat(LEVEL_2_BUNDLE_BYTES_MAX + 1)));
    let mut older = issuing();
    raise_to(&mut older, FeatureLevel(2));
    assert!(refused(&mut older, large()).contains("32768"));
    assert!(refused(&mut primary, large()).contains("dc2"));

    let reader = Reader::Datacenter(name("dc2"), SECONDARY);
    done(&mut primary, Command::AnnounceReader { reader, reads: FeatureLevel::SUPPORTED });
    for number in 0..ALL_BUNDLES_BYTES_MAX / BUNDLE_BYTES_MAX {
        done(&mut primary, put(0, bundle(&format!("b{number}.org"), &"x".repeat(BUNDLE_BYTES_MAX - 1))));
    }
    assert!(
        refused(&mut primary, put(0, bundle("one-more.org", &"x".repeat(BUNDLE_BYTES_MAX))))
            .contains("bytes in the bundles")
    );

    while follow(&primary, &mut dc2, Table::Policies) {}
    let documents = |state: &State| {
        state.federation().federated_bundles().map(|bundle| bundle.document.clone()).collect::<Vec<_>>()
    };
    assert_eq!(documents(&dc2), documents(&primary));

    let before = dc2.modified(&WatchKey::FederatedBundles);
    done(&mut primary, Command::DeleteFederatedBundle { trust_domain: "other.org".parse().unwrap() });
    while follow(&primary, &mut dc2, Table::Policies) {}
    assert!(dc2.federation().federated_bundle(&"other.org".parse().unwrap()).is_none());
    assert!(dc2.modified(&WatchKey::FederatedBundles) > before);
}

/// `State::apply` stores a public key without parsing it.
#[test]
fn empty_jwt_public_key_is_rejected() {
    let mut state = state_at_latest_level();
    let mut key = JwtKey::new(name("dc1"), NodeId(1), public_key("a"));
    key.public_key.spki = Der::from(Vec::new());

    assert!(refused(&mut state, Command::PublishJwtKey(Box::new(key))).contains("0 bytes"));
}

#[test]
fn a_repeated_request_does_not_publish_a_revoked_key_again() {
    let mut state = crate::meshes::datacenter(FeatureLevel::SUPPORTED);
    done(&mut state, publish("dc1", 1, "a"));
    done(&mut state, Command::DeleteJwtKey { key: key_id("a") });

    let refusal = refused(&mut state, publish("dc1", 1, "a")).to_string();
    assert!(refusal.contains("has been revoked") && state.issuance().jwt_key(&key_id("a")).is_none(), "{refusal}");
}

#[test]
fn an_unconfirmed_key_signs_once_its_predecessor_has_stopped() {
    let mut state = state_at_latest_level();
    done(&mut state, publish("dc1", 1, "first"));
    admit_dc2(&mut state);
    assert_eq!(propose(&mut state, START.plus(HOUR), publish("dc1", 1, "next")), carrack_authority::Outcome::Done);

    let observe = |now| {
        let key = jwt_signing_key(state.issuance().jwt_keys().map(|key| &**key), now).unwrap();
        let wait =
            waits(&state, now, &Presence::default()).into_iter().find(|wait| wait.kind == WaitKind::JwtKey).unwrap();

        assert_eq!(wait.parties.named, ["datacenter/dc2"]);
        (key.public_key.id, wait.state)
    };
    assert_eq!(observe(START.plus(DAY * 6)), (key_id("first"), WaitState::Blocking));
    assert_eq!(observe(START.plus(DAY * 7)), (key_id("next"), WaitState::Harmful));
}
