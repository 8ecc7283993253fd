//! A provider's roots are exposed until its credentials are replaced after a revoked server's removal.

use carrack_authority::{
    Command, State,
    cluster::member::AdmitServer,
    id::{FeatureLevel, KeyId, NodeId, Revision},
    key::KeyKind,
    recovery::takeover::RootKeyLocation,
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
    world::*,
};

const DISMISS: Command = Command::Dismiss(Dismissal::ProviderCredentials);

/// Returns a primary whose servers 2 and 3 have the credentials of the provider `vault`.
fn primary() -> State {
    let mut state = issuing();
    raise(&mut state);

    for server in ["b", "c"] {
        done(&mut state, Command::CreateJoinToken(join_token(server, START.plus(DAY))));
        let admission = AdmitServer { supports: FeatureLevel::SUPPORTED, ..admit(server) };
        propose(&mut state, START, Command::AdmitServer(Box::new(admission))).into_result().unwrap();
    }

    write(&mut state, "vault", None);
    state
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
    done(state, Command::ReportCompromise { datacenter: name("dc1"), node: NodeId(node), reason: "stolen".into() });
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
