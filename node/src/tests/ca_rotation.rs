//! Tests of CA configuration changes that require a new root.

use std::time::Duration;

use carrack_authority::{
    Command, State,
    id::Revision,
    key::KeyKind,
    plan::rotate::due_rotation,
    roots::{
        root::Root,
        rotation::{ACK_TIMEOUT, RootSource, RotationCause, RotationControl, RotationRequest},
    },
    time::Timestamp,
};
use carrack_base::keys::{aws_lc::AwsLcKeyFactory, secret::KeyFactory};
use carrack_server::service::rotation::cross_signing::will_cross_sign;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose};
use serde_json::{Value, json};
use tokio::time::{Instant, timeout};

use super::datacenter::Datacenter;

const PATH: &str = "/v1/connect/ca/configuration";

#[tokio::test(flavor = "multi_thread")]
async fn key_change_starts_a_rotation_and_responds_after_activation() {
    let datacenter = Datacenter::begin().await;
    let put = async |config: Value| {
        let body = json!({ "Provider": "consul", "Config": config });
        datacenter.put(PATH).managed().json(&body).expect(200).await
    };
    let active = async || {
        let roots = datacenter.get("/v1/connect/ca/roots").ok().await;
        let root = roots["Roots"].as_array().unwrap().iter().find(|root| root["Active"] == true).unwrap().clone();
        (root["ID"].clone(), root["PrivateKeyType"].clone())
    };

    let first = active().await;
    let rotated = put(json!({ "PrivateKeyType": "rsa", "PrivateKeyBits": 2048, "RotationPeriod": "2160h" })).await;
    assert!(rotated.header("x-carrack-rotation").parse::<u64>().unwrap() > 0);
    let second = active().await;
    assert!(second.0 != first.0 && second.1 == "rsa", "{second:?}");

    let current = datacenter.get(PATH).managed().ok().await;
    assert_eq!(
        (&current["Config"]["PrivateKeyType"], &current["Config"]["RotationPeriod"]),
        (&json!("rsa"), &json!("2160h"))
    );
    assert_eq!(put(current["Config"].clone()).await.header("x-carrack-rotation"), "", "unchanged configuration");
    assert_eq!(active().await, second);

    // A supplied key gets a generated root certificate.
    wait_for_rotation(&datacenter).await;
    let key = AwsLcKeyFactory.generate(KeyKind::EcP384).unwrap();
    let supplied = json!({ "PrivateKey": *key.to_pem(), "RotationPeriod": "0s" });
    let rotated = put(supplied.clone()).await;
    let id: u64 = rotated.header("x-carrack-rotation").parse().unwrap();
    let third = active().await;
    assert!(third.0 != second.0 && third.1 == "ec", "{third:?}");

    let read = datacenter.get(PATH).managed().expect(200).await;
    assert!(!read.text.contains("PRIVATE KEY"), "{}", read.text);
    let config = &read.json()["Effective"];
    assert_eq!((&config["PrivateKeyBits"], &config["RotationPeriod"]), (&json!(384), &Value::Null));

    assert_eq!(put(supplied).await.header("x-carrack-rotation"), "", "the key is already active");
    let status = datacenter.get("/v1/carrack/ca").managed().ok().await;
    let rotation = if status["Rotation"].is_null() { &status["LastRotation"] } else { &status["Rotation"] };
    assert_eq!((&rotation["ID"], &rotation["Cause"]), (&json!(id), &json!("the CA configuration changed")));

    // A rejected update changes nothing, and its error does not echo the key.
    wait_for_rotation(&datacenter).await;
    let before = datacenter.get(PATH).managed().expect(200).await;
    for (config, words) in [
        (json!({ "RootCert": "-----BEGIN CERTIFICATE-----" }), "must provide a private key"),
        (json!({ "PrivateKey": "/etc/root.key" }), "does not contain a PEM block"),
        (json!({ "PrivateKey": *key.to_pem(), "RootCert": "no certificate" }), "certificate"),
        (json!({ "RotationPeriod": "1h" }), "a RotationPeriod of 1h"),
        (json!({ "PrivateKeyType": "rsa", "LeafCertTTL": "1m" }), "leaf cert TTL"),
    ] {
        let body = json!({ "Provider": "consul", "Config": config });
        let refused = datacenter.put(PATH).managed().json(&body).expect(400).await;
        assert!(refused.text.contains(words) && !refused.text.contains("root.key"), "{}", refused.text);
    }

    let after = datacenter.get(PATH).managed().expect(200).await;
    assert_eq!((before.index(), before.text), (after.index(), after.text));
}

#[tokio::test(flavor = "multi_thread")]
async fn rotation_rejects_an_unknown_provider_and_skips_cross_signing_only_if_forced_or_expired() {
    let datacenter = Datacenter::begin().await;
    let before = state(&datacenter).index();
    let body = json!({ "Provider": "vault" });
    let refused = datacenter.put("/v1/carrack/ca/rotation").managed().json(&body).expect(400).await;
    assert!(
        refused
            .text
            .contains("Provider: this server has no CA provider `vault`; the available providers are `builtin`"),
        "{}",
        refused.text
    );
    assert_eq!(state(&datacenter).roots().rotation(), None, "since {before}");

    let mut root = Root::clone(state(&datacenter).roots().mesh().active().unwrap());
    let providers = datacenter.server.keys().roots().providers().clone();
    let now = root.material.not_before;
    let hour = Duration::from_secs(3600);
    let snapshot = state(&datacenter);
    let cross_signs =
        |root: &Root, now, is_forced| will_cross_sign(&snapshot, root, &providers, (now, hour), is_forced, "FLAG");
    assert_eq!(cross_signs(&root, now, false).ok(), Some(true));

    let late = root.material.not_after.minus(hour / 2);
    let refused = cross_signs(&root, late, false).unwrap_err().to_string();
    assert!(
        refused.contains("no cross-signed certificate could be served") && refused.contains("LeafCertTTL is 1h"),
        "{refused}"
    );
    assert_eq!(cross_signs(&root, late, true).ok(), Some(false));

    root.material.provider = "elsewhere".into();
    let refused = cross_signs(&root, now, false).unwrap_err().to_string();
    assert!(
        refused.contains("the CA provider `elsewhere`") && refused.contains("use FLAG to rotate anyway"),
        "{refused}"
    );
    assert_eq!(cross_signs(&root, now, true).ok(), Some(false));
    assert_eq!(
        cross_signs(&root, root.material.not_after, false).ok(),
        Some(false),
        "an expired root cannot cross-sign"
    );
}

async fn wait_for_rotation(datacenter: &Datacenter) {
    datacenter.until(|datacenter| datacenter.server.context().replica.state().state.roots().rotation().is_none()).await;
}

fn state(datacenter: &Datacenter) -> State {
    datacenter.server.context().replica.state().state.clone()
}

pub(super) async fn propose(datacenter: &Datacenter, command: Command) -> u64 {
    let deadline = Instant::now() + Duration::from_secs(10);
    let proposed = datacenter.server.context().replica.propose(command, deadline).await.unwrap();
    proposed.outcome.into_result().unwrap();
    proposed.index
}

/// Starts a rotation as a configuration change would, but paused before activation.
async fn begin_paused(datacenter: &Datacenter, key_kind: KeyKind) -> Revision {
    let active = state(datacenter).roots().mesh().active().unwrap().material.clone();
    let request = RotationRequest {
        cause: RotationCause::Configuration,
        expected_active: active.id,
        source: RootSource::Generated { provider: active.provider, key_kind },
        is_cross_signed: true,
        pauses_before_activation: true,
        ack_timeout: ACK_TIMEOUT,
    };
    Revision(propose(datacenter, Command::StartRotation(Box::new(request))).await)
}

/// How long a request must stay pending to count as blocked.
const BLOCKED_FOR: Duration = Duration::from_millis(300);

#[tokio::test(flavor = "multi_thread")]
async fn repeated_change_waits_for_the_outcome_of_its_rotation() {
    let datacenter = Datacenter::begin().await;
    for (kind, bits, resumes) in [(KeyKind::EcP384, 384, true), (KeyKind::EcP256, 256, false)] {
        wait_for_rotation(&datacenter).await;
        let rotation = begin_paused(&datacenter, kind).await;

        let body = json!({ "Provider": "consul", "Config": { "PrivateKeyType": "ec", "PrivateKeyBits": bits } });
        let again = datacenter.put(PATH).managed().json(&body);
        let status = if resumes { 200 } else { 409 };
        let mut again = Box::pin(again.expect(status));
        assert!(timeout(BLOCKED_FOR, &mut again).await.is_err(), "the request should block");

        let control = RotationControl::Resume;
        let command =
            if resumes { Command::ControlRotation { rotation, control } } else { Command::RollBack { rotation } };
        propose(&datacenter, command).await;

        let response = again.await;
        if resumes {
            assert_eq!(response.header("x-carrack-rotation"), rotation.0.to_string());
        } else {
            // This rotation has finished, although the previous one remains the last that can be rolled back.
            response.assert_error("conflict", "rolled back");
            assert_eq!(response.reason(), "", "the CLI must not retry this conflict");
            let current = datacenter.get(PATH).managed().ok().await;
            assert_eq!(current["Config"]["PrivateKeyBits"], 384, "the previous key size is restored");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn plan_is_rejected_while_another_rotation_is_in_progress() {
    let datacenter = Datacenter::begin().await;
    let rotation = begin_paused(&datacenter, KeyKind::EcP384).await;
    let body = json!({ "Provider": "consul", "Config": { "PrivateKeyType": "rsa" } });
    let refused = datacenter.put(&format!("{PATH}?plan=true")).managed().json(&body).expect(409).await;
    assert!(refused.text.contains(&format!("rotation {rotation} (in progress since")), "{}", refused.text);
}

#[tokio::test(flavor = "multi_thread")]
async fn pending_csr_is_reused_only_for_the_same_key_location() {
    const REQUEST: &str = "/v1/carrack/ca/root-request";
    let datacenter = Datacenter::begin().await;
    let request_csr = async |body: Value, status| datacenter.put(REQUEST).managed().json(&body).expect(status).await;

    let first = request_csr(json!({}), 200).await.json();
    for provider in ["consul", "builtin"] {
        assert_eq!(
            request_csr(json!({ "Provider": provider }), 200).await.json()["KeyID"],
            first["KeyID"],
            "{provider}"
        );
    }

    let hsm = json!({ "Module": "/hsm.so", "TokenLabel": "roots", "PinFile": "/pin" });
    let elsewhere = request_csr(json!({ "Provider": "pkcs11", "Config": hsm }), 409).await.text;
    assert!(elsewhere.contains("key location: the servers), but this request specifies /hsm.so roots"), "{elsewhere}");
    let without = request_csr(json!({ "Config": hsm }), 400).await.text;
    assert!(without.contains("add Provider=pkcs11"), "{without}");
}

/// Returns the PEM key and chain of a mesh CA that is signed directly by a corporate root.
fn company() -> (String, String) {
    let params = |common_name: &str| {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, common_name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.key_identifier_method = KeyIdMethod::PreSpecified(common_name.bytes().cycle().take(20).collect());
        let now = carrack_ports::WallClock::now(&carrack_base::system::SystemClock);
        params.not_before = now.minus(Duration::from_secs(86_400)).to_date_time().unwrap();
        params.not_after = now.plus(Duration::from_secs(3000 * 86_400)).to_date_time().unwrap();
        params.use_authority_key_identifier_extension = true;
        params
    };

    let top = KeyPair::generate().unwrap();
    let key = KeyPair::generate().unwrap();
    let top_params = params("Example Root");
    let mesh = params("Example Mesh CA");
    let root = top_params.self_signed(&top).unwrap().pem();
    let mesh = mesh.signed_by(&key, &Issuer::from_params(&top_params, &top)).unwrap().pem();
    (key.serialize_pem(), format!("{mesh}{root}"))
}

#[tokio::test(flavor = "multi_thread")]
async fn externally_signed_ca_is_not_rotated_on_schedule() {
    let datacenter = Datacenter::begin().await;
    let put = async |config: &Value, status| {
        let body = json!({ "Provider": "consul", "Config": config });
        datacenter.put(PATH).managed().json(&body).expect(status).await
    };
    let late = |state: &State| -> Timestamp { state.now().plus(Duration::from_secs(2000 * 86_400)) };

    put(&json!({ "RotationPeriod": "2160h" }), 200).await;
    let before = state(&datacenter);
    assert_eq!(
        due_rotation(&before, late(&before)).map(|request| request.cause),
        Some(RotationCause::Schedule),
        "a generated root rotates on schedule"
    );

    let (key, certificates) = company();
    let supplied = json!({ "PrivateKey": key, "RootCert": certificates });
    assert_ne!(put(&supplied, 200).await.header("x-carrack-rotation"), "");
    wait_for_rotation(&datacenter).await;
    let after = state(&datacenter);
    let chain_length = after.roots().mesh().active().unwrap().material.chain.len();
    assert_eq!(chain_length, 1, "the chain excludes the corporate root");
    assert_eq!(
        (after.roots().rotation_period(), due_rotation(&after, late(&after))),
        (before.roots().rotation_period(), None)
    );

    assert_eq!(put(&supplied, 200).await.header("x-carrack-rotation"), "", "the root is already active");

    // An unexpired leaf keeps the root in the bundle after it is retired.
    datacenter.get("/v1/agent/connect/ca/leaf/web").managed().expect(200).await;
    put(&json!({ "PrivateKeyType": "rsa", "PrivateKeyBits": 2048 }), 200).await;
    wait_for_rotation(&datacenter).await;
    let refused = put(&supplied, 409).await;
    refused.assert_error("conflict", "`carrack ca rollback`");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_server_warns_about_an_ed25519_root() {
    let datacenter = Datacenter::begin().await;
    let started =
        datacenter.put("/v1/carrack/ca/rotation").managed().json(&json!({ "KeyType": "ed25519-256" })).ok().await;
    assert!(started["Warnings"].to_string().contains("Envoy refuses it"), "{started}");
}
