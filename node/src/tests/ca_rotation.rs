//! Changes of the CA configuration that mean another root.

use std::time::Duration;

use carrack_authority::{
    Command, State,
    id::{FeatureLevel, Revision},
    key::KeyKind,
    plan::rotate::due_rotation,
    root::Root,
    rotation::{ACK_TIMEOUT, RootSource, RotationCause, RotationControl, RotationRequest},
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
async fn a_change_that_means_another_root_begins_a_rotation_and_answers_when_that_has_activated() {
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
    let shown = datacenter.get(PATH).managed().ok().await;
    assert_eq!(
        (&shown["Config"]["PrivateKeyType"], &shown["Config"]["RotationPeriod"]),
        (&json!("rsa"), &json!("2160h"))
    );
    assert_eq!(put(shown["Config"].clone()).await.header("x-carrack-rotation"), "", "as it was read");
    assert_eq!(active().await, second);

    // The operator's own key, for which a root is made.
    wait_until_over(&datacenter).await;
    let key = AwsLcKeyFactory.generate(KeyKind::EcP384).unwrap();
    let own = json!({ "PrivateKey": *key.to_pem(), "RotationPeriod": "0s" });
    let rotated = put(own.clone()).await;
    let id: u64 = rotated.header("x-carrack-rotation").parse().unwrap();
    let third = active().await;
    assert!(third.0 != second.0 && third.1 == "ec", "{third:?}");
    let read = datacenter.get(PATH).managed().expect(200).await;
    assert!(!read.text.contains("PRIVATE KEY"), "{}", read.text);
    let config = &read.json()["Effective"];
    assert_eq!((&config["PrivateKeyBits"], &config["RotationPeriod"]), (&json!(384), &Value::Null));
    assert_eq!(put(own).await.header("x-carrack-rotation"), "", "it is there already");
    let status = datacenter.get("/v1/carrack/ca").managed().ok().await;
    let rotation = if status["Rotation"].is_null() { &status["LastRotation"] } else { &status["Rotation"] };
    assert_eq!((&rotation["ID"], &rotation["Cause"]), (&json!(id), &json!("the CA configuration changed")));

    // What is refused changes nothing, and nothing of a key is repeated.
    wait_until_over(&datacenter).await;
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
async fn a_provider_is_wanted_by_its_name_and_one_that_signs_no_bridge_is_left_only_when_that_is_said() {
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
    let (providers, now) = (&datacenter.server.context().providers, root.material.not_before);
    let (hour, found) = (Duration::from_secs(3600), state(&datacenter));
    let bridged = |root: &Root, now, may_be_without| {
        will_cross_sign(&found, root, providers, (now, hour), may_be_without, "FLAG")
    };
    assert_eq!(bridged(&root, now, false).ok(), Some(true));
    let late = root.material.not_after.minus(hour / 2);
    let refused = bridged(&root, late, false).unwrap_err().to_string();
    assert!(
        refused.contains("no cross-signed certificate could be served") && refused.contains("LeafCertTTL is 1h"),
        "{refused}"
    );
    assert_eq!(bridged(&root, late, true).ok(), Some(false));
    root.material.provider = "elsewhere".into();
    let refused = bridged(&root, now, false).unwrap_err().to_string();
    assert!(
        refused.contains("the CA provider `elsewhere`") && refused.contains("use FLAG to rotate anyway"),
        "{refused}"
    );
    assert_eq!(bridged(&root, now, true).ok(), Some(false));
    assert_eq!(
        bridged(&root, root.material.not_after, false).ok(),
        Some(false),
        "nothing leads from a root that has ended"
    );
}

async fn wait_until_over(datacenter: &Datacenter) {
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

/// A rotation as a change of the configuration begins it, that stands still before it activates.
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

/// For so long a request that waits is seen to.
const STILL: Duration = Duration::from_millis(300);

#[tokio::test(flavor = "multi_thread")]
async fn the_same_change_once_more_waits_for_its_rotation_and_hears_how_that_ends() {
    let datacenter = Datacenter::begin().await;
    for (kind, bits, goes_on) in [(KeyKind::EcP384, 384, true), (KeyKind::EcP256, 256, false)] {
        wait_until_over(&datacenter).await;
        let rotation = begin_paused(&datacenter, kind).await;
        let body = json!({ "Provider": "consul", "Config": { "PrivateKeyType": "ec", "PrivateKeyBits": bits } });
        let again = datacenter.put(PATH).managed().json(&body);
        let status = if goes_on { 200 } else { 409 };
        let mut again = Box::pin(again.expect(status));
        assert!(timeout(STILL, &mut again).await.is_err(), "it waits");
        let control = RotationControl::Resume;
        let command = match goes_on {
            true => Command::ControlRotation { rotation, control },
            false => Command::RollBack { rotation },
        };
        propose(&datacenter, command).await;
        let answered = again.await;
        if goes_on {
            assert_eq!(answered.header("x-carrack-rotation"), rotation.0.to_string());
        } else {
            // The one before stays the last one that can be taken back; this one has ended all the same.
            answered.assert_error("conflict", "rolled back");
            assert_eq!(answered.reason(), "", "the CLI must not retry this conflict");
            let shown = datacenter.get(PATH).managed().ok().await;
            assert_eq!(shown["Config"]["PrivateKeyBits"], 384, "the former one's again");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plan_is_refused_for_what_the_change_would_be() {
    let datacenter = Datacenter::begin().await;
    let rotation = begin_paused(&datacenter, KeyKind::EcP384).await;
    let body = json!({ "Provider": "consul", "Config": { "PrivateKeyType": "rsa" } });
    let refused = datacenter.put(&format!("{PATH}?plan=true")).managed().json(&body).expect(409).await;
    assert!(refused.text.contains(&format!("rotation {rotation} (in progress since")), "{}", refused.text);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_waits_is_answered_to_whoever_asks_for_its_place_and_to_nobody_else() {
    const REQUEST: &str = "/v1/carrack/ca/root-request";
    let datacenter = Datacenter::begin().await;
    let ask = async |body: Value, status| datacenter.put(REQUEST).managed().json(&body).expect(status).await;
    let first = ask(json!({}), 200).await.json();
    for provider in ["consul", "builtin"] {
        assert_eq!(ask(json!({ "Provider": provider }), 200).await.json()["KeyID"], first["KeyID"], "{provider}");
    }
    let hsm = json!({ "Module": "/hsm.so", "TokenLabel": "roots", "PinFile": "/pin" });
    let elsewhere = ask(json!({ "Provider": "pkcs11", "Config": hsm }), 409).await.text;
    assert!(elsewhere.contains("key location: the servers), but this request specifies /hsm.so roots"), "{elsewhere}");
    let without = ask(json!({ "Config": hsm }), 400).await.text;
    assert!(without.contains("add Provider=pkcs11"), "{without}");
}

/// A CA of a company, and one for the mesh that it has signed directly: as PEM, the key and the certificates.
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
    let (top, key) = (KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
    let (top_params, mesh) = (params("Example Root"), params("Example Mesh CA"));
    let root = top_params.self_signed(&top).unwrap().pem();
    let mesh = mesh.signed_by(&key, &Issuer::from_params(&top_params, &top)).unwrap().pem();
    (key.serialize_pem(), format!("{mesh}{root}"))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_ca_that_a_company_has_signed_is_not_rotated_away_from_by_itself() {
    let datacenter = Datacenter::begin().await;
    let put = async |config: &Value, status| {
        let body = json!({ "Provider": "consul", "Config": config });
        datacenter.put(PATH).managed().json(&body).expect(status).await
    };
    let late = |state: &State| -> Timestamp { state.now().plus(Duration::from_secs(2000 * 86_400)) };
    put(&json!({ "RotationPeriod": "2160h" }), 200).await;
    let before = state(&datacenter);
    assert_eq!(
        due_rotation(&before, late(&before)).map(|it| it.cause),
        Some(RotationCause::Schedule),
        "the provider's own"
    );
    let (key, certificates) = company();
    let own = json!({ "PrivateKey": key, "RootCert": certificates });
    assert_ne!(put(&own, 200).await.header("x-carrack-rotation"), "");
    wait_until_over(&datacenter).await;
    let after = state(&datacenter);
    let above = after.roots().mesh().active().unwrap().material.chain.len();
    assert_eq!(above, 1, "what the company has signed, without its root");
    assert_eq!(
        (after.roots().rotation_period(), due_rotation(&after, late(&after))),
        (before.roots().rotation_period(), None)
    );

    assert_eq!(put(&own, 200).await.header("x-carrack-rotation"), "", "it is there");
    // A leaf under it lives on, and so it stays in the bundle when it is left.
    datacenter.get("/v1/agent/connect/ca/leaf/web").managed().expect(200).await;
    put(&json!({ "PrivateKeyType": "rsa", "PrivateKeyBits": 2048 }), 200).await;
    wait_until_over(&datacenter).await;
    let refused = put(&own, 409).await;
    refused.assert_error("conflict", "`carrack ca rollback`");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_jwt_key_is_published_once_the_feature_level_allows_it() {
    let count =
        |datacenter: &Datacenter| datacenter.server.context().replica.state().state.issuance().jwt_keys().count();
    let datacenter = Datacenter::begin_at(FeatureLevel(1)).await;
    assert_eq!(count(&datacenter), 0);
    datacenter.upgrade().await.until(|datacenter| count(datacenter) == 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn at_level_2_skipping_the_partner_wait_is_refused_with_an_alternative() {
    let datacenter = Datacenter::begin_at(FeatureLevel(2)).await;
    // No wait applies, so the field has no effect.
    let request = json!({ "SkipPartnerWait": true, "PauseBefore": "activate" });
    let started = datacenter.put("/v1/carrack/ca/rotation").managed().json(&request).ok().await;
    let path = format!("/v1/carrack/ca/rotation/{}", started["ID"]);
    let refused = datacenter.put(&path).managed().json(&json!({ "Action": "skip-partner-wait" })).expect(400).await;
    assert!(refused.text.contains("feature level 3") && refused.text.contains("--force-activate"), "{}", refused.text);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_server_warns_about_an_ed25519_root() {
    let datacenter = Datacenter::begin().await;
    let started =
        datacenter.put("/v1/carrack/ca/rotation").managed().json(&json!({ "KeyType": "ed25519-256" })).ok().await;
    assert!(started["Warnings"].to_string().contains("Envoy refuses it"), "{started}");
}
