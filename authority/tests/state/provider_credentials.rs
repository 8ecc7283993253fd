//! A provider's roots are exposed until its credentials are replaced after a revoked or lost server's removal.

use carrack_authority::{
    Command, State,
    cluster::member::AdmitServer,
    federation::Table,
    id::{FeatureLevel, KeyId, NodeId, Revision},
    key::KeyKind,
    levels::readers::Reader,
    recovery::{switchover::SwitchoverCommand, takeover::RootKeyLocation},
    revocation::exposure::Dismissal,
    roots::{
        external_ca::{ExternalProvider, ProviderWrite},
        root::{NewRoot, SealedKey},
        rotation::{RootSource, RotationRequest},
    },
    state::StateRecord,
};

use crate::{
    federation::{follow_all, secondary},
    rotations::{done, refused},
    scenario::{datacenter_name, federation_at, replication_update},
    switchover::recovered,
    world::*,
};

const DISMISS: Command = Command::Dismiss(Dismissal::ProviderCredentials);

/// Returns a primary whose servers 2 and 3 have the credentials of the provider `vault`.
fn primary() -> State {
    let mut state = issuing();
    raise(&mut state);

    add_server(&mut state, "b");
    add_server(&mut state, "c");

    write(&mut state, "vault", None);
    state
}

fn add_server(state: &mut State, server: &str) {
    done(state, Command::CreateJoinToken(join_token(server, START.plus(DAY))));

    let admission = AdmitServer { supports: FeatureLevel::SUPPORTED, ..admit(server) };
    propose(state, START, Command::AdmitServer(Box::new(admission))).into_result().unwrap();
}

/// Stores new credentials for the provider `id`, or the same ones as the provider `shared_with` has.
fn write(state: &mut State, id: &str, shared_with: Option<&str>) {
    let ciphertext = der(&state.index().to_string());
    let provider = ExternalProvider {
        id: id.into(),
        kind: "vault".into(),
        location: id.into(),
        settings: SealedKey { ciphertext, slots: state.cluster().sealing_slots(), ..sealed(&[]) },
        written_at: START,
        created: Revision(0),
        modified: Revision(0),
    };

    let expected = state.roots().external_provider(id).map(|stored| stored.modified).unwrap_or_default();
    let shares_credentials_with = shared_with.into_iter().map(Into::into).collect();
    done(state, Command::WriteProvider(Box::new(ProviderWrite { expected, provider, shares_credentials_with })));
}

fn revoke(state: &mut State, node: u64) {
    revoke_in(state, "dc1", node);
}

fn revoke_in(state: &mut State, datacenter: &str, node: u64) {
    let datacenter = name(datacenter);
    done(state, Command::ReportCompromise { datacenter, node: NodeId(node), reason: "stolen".into() });
}

fn remove(state: &mut State, node: u64) {
    let node = NodeId(node);
    done(state, Command::RequestRemoval { node });

    let expected = state.cluster().member(node).unwrap().modified;
    done(state, Command::RemoveServer { node, expected });
}

fn rotate(state: &mut State, provider: &str, label: &str) {
    let request = RotationRequest {
        expected_active: state.roots().mesh().active().unwrap().material.id,
        source: RootSource::Generated { provider: provider.into(), key_kind: KeyKind::EcP256 },
        is_cross_signed: false,
        ..rotation_from("")
    };
    done(state, Command::StartRotation(Box::new(request)));

    let rotation = state.roots().rotation().unwrap().clone();
    let root = Box::new(NewRoot { provider: provider.into(), ..new_root(label, START.minus(HOUR), None) });
    done(state, Command::PublishRotationRoot { rotation: rotation.id, expected: rotation.modified, root });

    issuer_under(state, label, &format!("issuer under {label}"));
    done(state, activate(state, label));

    let expected = state.roots().rotation().unwrap().modified;
    done(state, Command::FinishRotation { rotation: rotation.id, expected });
}

/// Returns the exposed roots after a restart from a snapshot.
fn exposed_roots(state: &State) -> Vec<KeyId> {
    let providers = State::from_records(state.to_records()).unwrap().exposed_providers();
    providers.iter().flat_map(|exposed| &exposed.roots).map(|root| root.material.id).collect()
}

#[test]
fn only_a_root_from_after_the_removal_and_the_replacement_is_safe() {
    let mut state = primary();
    revoke(&mut state, 2);
    write(&mut state, "vault", None);
    remove(&mut state, 2);
    write(&mut state, "vault", Some("vault"));
    rotate(&mut state, "vault", "root 2");
    assert!(!state.exposed_providers()[0].has_new_credentials);

    write(&mut state, "vault", None);
    assert!(state.exposed_providers()[0].has_new_credentials);

    rotate(&mut state, "vault", "root 3");
    (0..20).for_each(|_| write(&mut state, "vault", None));
    assert_eq!(exposed_roots(&state), [key_id("root 2")]);

    let is_pruned =
        |record| matches!(record, StateRecord::CredentialHistory(history) if history.versions["vault"].len() <= 4);
    assert!(state.to_records().any(is_pruned));
}

#[test]
fn a_late_revocation_exposes_another_provider_only_if_it_has_the_same_credentials() {
    for (shared_with, expected) in [(Some("vault"), vec![key_id("root 2")]), (None, Vec::new())] {
        let mut state = primary();
        remove(&mut state, 2);
        write(&mut state, "other", shared_with);
        rotate(&mut state, "other", "root 2");
        assert_eq!(exposed_roots(&state), []);

        revoke(&mut state, 2);
        assert_eq!(exposed_roots(&state), expected);
    }
}

#[test]
fn a_dismissal_covers_only_the_servers_that_are_already_revoked_and_removed() {
    let mut state = primary();
    revoke(&mut state, 2);
    assert!(refused(&mut state, DISMISS).contains("until it is removed"));

    remove(&mut state, 2);
    remove(&mut state, 3);
    done(&mut state, DISMISS);
    rotate(&mut state, "vault", "root 2");
    assert_eq!(exposed_roots(&state), []);

    revoke(&mut state, 3);
    assert_eq!(exposed_roots(&state), [key_id("root 2")]);
}

#[test]
fn a_promoted_secondary_reports_the_restored_provider_of_a_primary_with_a_revoked_server() {
    let mut lost = primary();
    revoke(&mut lost, 2);
    remove(&mut lost, 2);
    rotate(&mut lost, "vault", "root 2");

    let mut state = secondary();
    raise(&mut state);
    follow_all(&lost, &mut state);
    done(&mut state, Command::Promote { root_key: None });

    write(&mut state, "restored", None);
    let key = RootKeyLocation::Provider("restored".into());
    done(&mut state, Command::RestoreRootKey { root: key_id("root 2"), key });
    assert_eq!(exposed_roots(&state), [key_id("root 2")]);

    done(&mut state, DISMISS);
    assert_eq!(exposed_roots(&state), []);
}

fn replicate(primary: &State, secondary: &mut State) {
    for table in Table::ALL {
        loop {
            let update = replication_update(primary, secondary, table);
            if update.from == update.to {
                break;
            }
            done(secondary, Command::ReplicateFromPrimary(Box::new(update)));
        }
    }
}

/// Stores the settings of the provider `vault`, as the holder of the active root's key.
fn restore_provider(state: &mut State) {
    write(state, "vault", None);

    let root = state.roots().mesh().active().unwrap().material.id;
    done(state, Command::RestoreRootKey { root, key: RootKeyLocation::Provider("vault".into()) });
}

/// Moves the primary role and the provider `vault` from `old` to `new`.
fn switch_over(old: &mut State, new: &mut State, third: &mut State) {
    done(old, SwitchoverCommand::Freeze { to: datacenter_name(new) }.into());
    let id = old.recovery().frozen_by().unwrap().clone();
    replicate(old, new);
    replicate(old, third);

    done(new, SwitchoverCommand::Verify(id.clone()).into());
    done(old, SwitchoverCommand::Fence { id: id.clone(), cursors: new.switchover_report().cursors }.into());
    done(new, SwitchoverCommand::Promote { id: id.clone(), root_key: None }.into());
    restore_provider(new);

    for secondary in [old, third] {
        done(secondary, SwitchoverCommand::Reattach { id: id.clone(), primary: new.own_datacenter().unwrap() }.into());

        let datacenter = datacenter_name(secondary);
        let cluster = secondary.cluster().identity().unwrap().id;
        for part in secondary.handback() {
            done(new, Command::MergeHandback { datacenter: datacenter.clone(), cluster, part });
        }

        let reader = Reader::Datacenter(datacenter, cluster);
        if let Some(update) = new.cluster().reader_level_update(reader, secondary.cluster().feature_level()) {
            done(new, update);
        }
        replicate(new, secondary);
    }
}

/// Returns `dc2` after a switchover from `dc1`, and after it has replaced every inherited root with `root 2`.
fn target_of_switchover(level: u32) -> State {
    let [mut dc1, mut dc2, mut dc3] = federation_at(level);
    switch_over(&mut dc1, &mut dc2, &mut dc3);
    replace_root(&mut dc2, "root 2");

    assert_eq!(exposed_roots(&dc2), []);
    dc2
}

/// Rotates within the provider `vault`, and revokes all other roots.
fn replace_root(state: &mut State, label: &str) {
    let former = state.roots().mesh().bundle();
    rotate(state, "vault", label);

    for root in former {
        done(state, Command::RevokeRoot { root: root.material.id, reason: "replaced".into(), is_forced: true });
    }
}

#[test]
fn a_former_primarys_revoked_server_is_reported_until_the_credentials_and_the_root_are_replaced() {
    for level in [5, 6] {
        let mut state = target_of_switchover(level);
        raise(&mut state);

        revoke(&mut state, 2);
        assert_eq!(exposed_roots(&state), [key_id("root 2")]);

        write(&mut state, "vault", None);
        rotate(&mut state, "vault", "root 3");
        assert_eq!(exposed_roots(&state), [key_id("root 2")]);

        replace_root(&mut state, "root 4");
        assert_eq!(exposed_roots(&state), []);
    }
}

#[test]
fn a_secondarys_revoked_server_exposes_no_credentials_that_were_first_stored_here() {
    for level in [5, 6] {
        let [mut dc1, ..] = federation_at(level);
        write(&mut dc1, "vault", None);
        rotate(&mut dc1, "vault", "root 2");

        revoke_in(&mut dc1, "dc2", 2);
        assert_eq!(exposed_roots(&dc1), []);
    }
}

#[test]
fn a_move_to_another_provider_keeps_the_exposure_only_with_the_same_credentials() {
    for (shared_with, is_exposed) in [(Some("vault"), true), (None, false)] {
        let mut state = target_of_switchover(6);
        write(&mut state, "other", shared_with);
        rotate(&mut state, "other", "root 3");

        revoke(&mut state, 2);
        assert_eq!(exposed_roots(&state).contains(&key_id("root 3")), is_exposed);
    }
}

#[test]
fn the_credentials_stay_exposed_through_a_chain_of_primaries_and_back() {
    for level in [5, 6] {
        let [mut dc1, mut dc2, mut dc3] = federation_at(level);
        add_server(&mut dc1, "b");
        remove(&mut dc1, 2);

        switch_over(&mut dc1, &mut dc2, &mut dc3);
        switch_over(&mut dc2, &mut dc3, &mut dc1);
        let mut third_primary = dc3.clone();
        switch_over(&mut dc3, &mut dc1, &mut dc2);

        for primary in [&mut third_primary, &mut dc1] {
            raise(primary);
            replace_root(primary, "root 2");
            assert_eq!(exposed_roots(primary), []);

            revoke(primary, 2);
            assert_eq!(exposed_roots(primary), [key_id("root 2")]);
        }
    }
}

#[test]
fn a_removed_former_primary_counts_until_it_is_dismissed_and_again_once_it_is_revoked() {
    for level in [5, 6] {
        let mut state = target_of_switchover(level);
        raise(&mut state);

        done(&mut state, Command::RemoveDatacenter { name: name("dc1") });
        assert_eq!(exposed_roots(&state), [key_id("root 2")]);

        done(&mut state, Command::Dismiss(Dismissal::Datacenter(name("dc1"))));
        assert_eq!(exposed_roots(&state), []);

        let reason = "stolen".into();
        done(&mut state, Command::RevokeDatacenter { name: name("dc1"), includes_member: false, reason });
        done(&mut state, Command::DismissLostServers);
        assert_eq!(exposed_roots(&state), [key_id("root 2")]);
    }
}

#[test]
fn a_dismissal_covers_a_former_primarys_servers_only_if_they_are_already_revoked() {
    let mut state = target_of_switchover(5);
    revoke(&mut state, 2);
    raise(&mut state);
    assert_eq!(exposed_roots(&state), [key_id("root 2")]);

    done(&mut state, DISMISS);
    assert_eq!(exposed_roots(&state), []);

    revoke(&mut state, 3);
    assert_eq!(exposed_roots(&state), [key_id("root 2")]);
}

#[test]
fn a_dismissal_at_level_5_of_a_revocation_from_before_the_switchover_survives_the_upgrade() {
    let [mut dc1, mut dc2, mut dc3] = federation_at(5);
    revoke(&mut dc1, 2);
    done(&mut dc1, Command::CloseCompromise { datacenter: name("dc1"), node: NodeId(2) });

    switch_over(&mut dc1, &mut dc2, &mut dc3);
    let mut undismissed = dc2.clone();
    raise(&mut undismissed);
    assert_eq!(exposed_roots(&undismissed).len(), 1);

    done(&mut dc2, DISMISS);
    raise(&mut dc2);
    assert_eq!(exposed_roots(&dc2), []);

    replace_root(&mut dc2, "root 2");
    assert_eq!(exposed_roots(&dc2), []);
}

fn promoted(level: u32) -> State {
    let [_, mut dc2, _] = federation_at(level);
    done(&mut dc2, Command::Promote { root_key: None });
    restore_provider(&mut dc2);
    raise(&mut dc2);
    dc2
}

fn recovered_from_backup() -> State {
    let mut lost = primary();
    rotate(&mut lost, "vault", "lost root");
    recovered(&lost)
}

fn sole_survivor() -> State {
    let mut state = primary();
    done(&mut state, Command::RemoveLostServer { node: NodeId(2) });
    remove(&mut state, 2);
    state
}

#[test]
fn lost_servers_count_after_their_takeover_has_ended() {
    for mut state in [promoted(5), promoted(6), sole_survivor()] {
        replace_root(&mut state, "root 2");
        done(&mut state, Command::EndHandbackHold);
        assert!(state.recovery().takeover().is_none());
        assert_eq!(exposed_roots(&state), [key_id("root 2")]);

        let mut with_destroyed_disks = state.clone();
        done(&mut with_destroyed_disks, Command::DismissLostServers);
        assert_eq!(exposed_roots(&with_destroyed_disks), []);

        write(&mut state, "vault", None);
        replace_root(&mut state, "root 3");
        assert_eq!(exposed_roots(&state), []);
    }
}

#[test]
fn the_servers_from_before_a_recovery_count_until_either_dismissal() {
    for dismissal in [Command::DismissLostServers, DISMISS] {
        let mut state = recovered_from_backup();
        assert_eq!(exposed_roots(&state), [key_id("lost root")]);

        done(&mut state, dismissal);
        assert_eq!(exposed_roots(&state), []);
        assert_eq!(exposed_roots(&recovered(&state)), [key_id("lost root")]);
    }
}

#[test]
fn a_former_primary_reports_only_the_lost_servers_that_it_had_as_the_primary() {
    let [mut dc1, mut dc2, mut dc3] = federation_at(6);
    add_server(&mut dc1, "b");
    write(&mut dc1, "vault", None);
    switch_over(&mut dc1, &mut dc2, &mut dc3);
    add_server(&mut dc1, "c");
    assert_eq!(dc1.lost_servers_of_former_primary(), [].into());

    assert_eq!(recovered(&dc1).lost_servers_of_former_primary(), [NodeId(1), NodeId(2)].into());
    assert_eq!(recovered(&dc3).lost_servers_of_former_primary(), [].into());

    done(&mut dc1, Command::RemoveLostServer { node: NodeId(2) });
    done(&mut dc1, Command::RemoveLostServer { node: NodeId(3) });
    assert_eq!(dc1.lost_servers_of_former_primary(), [NodeId(2)].into());

    done(&mut dc1, Command::DismissLostServers);
    assert_eq!(dc1.lost_servers_of_former_primary(), [].into());
}
