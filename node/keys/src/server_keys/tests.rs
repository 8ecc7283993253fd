//! Tests of `keys::server_keys`.

use carrack_base::keys::{aws_lc::AwsLcKeyFactory, store::MemoryKeyStore};
use rcgen::{CertificateParams, KeyPair};

use super::*;
use crate::sealing::AgeSealer;

fn keys() -> (Arc<MemoryKeyStore>, Arc<ServerKeys>) {
    let store = Arc::new(MemoryKeyStore::default());
    (store.clone(), Arc::new(ServerKeys::new(store, Arc::new(AwsLcKeyFactory), Arc::new(AgeSealer))))
}

fn certificate(key: &SecretKey) -> String {
    let pair = KeyPair::try_from(key.expose_pkcs8()).unwrap();
    CertificateParams::new(vec!["server".to_owned()]).unwrap().self_signed(&pair).unwrap().pem()
}

fn id(key: &SecretKey) -> KeyId {
    AwsLcKeyFactory.signer(key).unwrap().public_key().id
}

#[test]
fn a_pending_server_key_becomes_active_with_its_certificate() {
    let (store, keys) = keys();
    assert!(keys.tls().server().unwrap().is_none());
    let pending = keys.tls().pending_server_key(KeyKind::EcP256).unwrap();
    assert_eq!(
        id(&keys.tls().pending_server_key(KeyKind::EcP256).unwrap()),
        id(&pending),
        "the pending key must be reused"
    );

    let chain = certificate(&pending);
    let active = keys.tls().activate_server(&chain).unwrap();
    assert_eq!((id(&active.key), &active.chain_pem), (id(&pending), &chain));
    assert_eq!(store.list().unwrap(), [KeySlot::Server, KeySlot::ServerCertificate]);
    keys.tls().activate_server(&chain).expect("activation should be idempotent");
}

#[test]
fn a_renewal_that_crashed_between_certificate_and_key_is_finished_at_the_next_load() {
    let (store, keys) = keys();
    keys.tls().activate_server(&certificate(&keys.tls().pending_server_key(KeyKind::EcP256).unwrap())).unwrap();
    let next = keys.tls().pending_server_key(KeyKind::EcP256).unwrap();
    store.write(KeySlot::ServerCertificate, certificate(&next).as_bytes()).unwrap();

    assert_eq!(id(&keys.tls().server().unwrap().unwrap().key), id(&next));
    assert_eq!(store.read(KeySlot::ServerPending).unwrap(), None);
}

#[test]
fn a_certificate_for_another_key_is_refused_and_changes_nothing() {
    let (store, keys) = keys();
    keys.tls().pending_server_key(KeyKind::EcP256).unwrap();
    let other = AwsLcKeyFactory.generate(KeyKind::EcP256).unwrap();

    let refused = keys.tls().activate_server(&certificate(&other));
    assert!(matches!(refused, Err(ServerKeysError::NoKeyForCertificate)));
    assert_eq!(store.list().unwrap(), [KeySlot::ServerPending]);

    store.write(KeySlot::ServerCertificate, b"no certificate").unwrap();
    assert!(matches!(keys.tls().server(), Err(ServerKeysError::BadCertificate)));
}

#[test]
fn issuer_key_can_be_activated_and_deleted() {
    let (_, keys) = keys();
    let unknown = KeyId([1; 20]);
    let text = keys.issuer().activate_issuer(unknown).unwrap_err().to_string();
    assert!(text.ends_with("pending issuer key is none"), "{text}");

    let pending = id(&keys.issuer().new_issuer_key(KeyKind::Ed25519).unwrap());
    assert!(matches!(keys.issuer().activate_issuer(unknown), Err(ServerKeysError::IssuerKeyMismatch { .. })));
    keys.issuer().activate_issuer(pending).unwrap();
    keys.issuer().activate_issuer(pending).expect("activation should be idempotent");
    assert_eq!(keys.issuer().issuers().unwrap(), [pending]);

    keys.issuer().delete_issuer(pending).unwrap();
    assert!(keys.issuer().issuer(pending).unwrap().is_none());
}

#[test]
fn pending_server_key_is_reused_unless_the_key_kind_changes() {
    let (_, keys) = keys();
    let first = keys.tls().pending_server_key(KeyKind::EcP256).unwrap();
    assert_eq!(id(&keys.tls().pending_server_key(KeyKind::EcP256).unwrap()), id(&first));

    let second = keys.tls().pending_server_key(KeyKind::EcP384).unwrap();
    assert_eq!(second.kind(), KeyKind::EcP384);
    assert_ne!(id(&first), id(&second));
}

#[test]
fn each_request_for_an_issuer_has_a_key_of_its_own() {
    let (_, keys) = keys();
    let first = id(&keys.issuer().new_issuer_key(KeyKind::EcP256).unwrap());
    let second = id(&keys.issuer().new_issuer_key(KeyKind::EcP256).unwrap());
    assert_ne!(first, second);
    assert_eq!(keys.issuer().held_issuers().unwrap(), std::collections::BTreeSet::from([second]));
}

#[test]
fn sealing_identity_is_generated_once_and_stored_in_age_format() {
    let (store, keys) = keys();
    let identity = keys.sealing().unwrap();
    assert_eq!(keys.sealing().unwrap().recipient(), identity.recipient());
    let file = store.read(KeySlot::Sealing).unwrap().unwrap();
    assert!(file.starts_with(b"AGE-SECRET-KEY-1") && file.ends_with(b"\n"));
}

#[test]
fn a_damaged_key_file_is_named_and_not_printed() {
    let (store, keys) = keys();
    store.write(KeySlot::IssuerPending, b"canary-secret").unwrap();
    let error = keys.issuer().held_issuers().unwrap_err();
    assert_eq!(error.to_string(), "the key in issuer.pending.key cannot be used");
    assert!(!format!("{error:?}").contains("canary-secret"));

    store.write(KeySlot::Sealing, b"canary-secret").unwrap();
    let error = keys.sealing().unwrap_err();
    assert_eq!(error.to_string(), "the key in sealing.key cannot be used");
    assert!(!format!("{error:?} {error}").contains("canary-secret"));
}

#[test]
fn the_handle_for_auth_methods_does_not_decrypt_a_root_key() {
    let keys =
        Arc::new(ServerKeys::new(Arc::new(MemoryKeyStore::default()), Arc::new(AwsLcKeyFactory), Arc::new(AgeSealer)));
    let secrets = keys.method_secrets();
    let recipient = keys.tls().sealing_recipient().unwrap().to_string();
    let round_trip = |text: &str| secrets.unseal_text(&secrets.seal_text(text, vec![recipient.clone()]).unwrap());

    assert_eq!(*round_trip("a client secret").unwrap(), "a client secret");
    let root_key = AwsLcKeyFactory.generate(KeyKind::EcP256).unwrap().to_pem();
    for pem in [&*root_key, &root_key.replace("PRIVATE", "EC PRIVATE"), &format!("# the root\n{}", *root_key)] {
        assert!(matches!(round_trip(pem), Err(ServerKeysError::PrivateKeyAsText)));
    }
}
