//! Tests of CA configuration updates: accepted values, changes that require a rotation, and rejected input.

use std::time::Duration;

use carrack_authority::roots::ca_config::CaConfig;
use expect_test::expect;

use super::*;

fn parse(body: &[u8]) -> Result<CaConfigUpdate, ServiceError> {
    CaConfigUpdate::new(carrack_base::json_body::decode(body)?)
}

fn parse_config(config: &str) -> Result<CaConfig, ServiceError> {
    let body = format!(r#"{{"Provider":"consul","Config":{config}}}"#);
    applied_to(&parse(body.as_bytes())?, &CaConfig::default())
}

fn applied_to(update: &CaConfigUpdate, current: &CaConfig) -> Result<CaConfig, ServiceError> {
    Ok(update.config_with(update.key(current.key_kind)?.kind()))
}

#[test]
fn the_configuration_is_shown_with_consuls_names_and_without_a_key() {
    let json = serde_json::to_string_pretty(&config_response(&State::default(), None)).unwrap();
    expect![[r#"
        {
          "Provider": "consul",
          "Config": {
            "CSRMaxConcurrent": 0,
            "CSRMaxPerSecond": 0,
            "IntermediateCertTTL": "8760h",
            "LeafCertTTL": "72h",
            "PrivateKeyBits": 256,
            "PrivateKeyType": "ec",
            "RootCertTTL": "87600h"
          },
          "Effective": {
            "CSRMaxConcurrent": 0,
            "CSRMaxPerSecond": 0,
            "IntermediateCertTTL": "8760h",
            "LeafCertTTL": "72h",
            "PrivateKeyBits": 256,
            "PrivateKeyType": "ec",
            "RootCertTTL": "87600h"
          },
          "State": null,
          "ForceWithoutCrossSigning": false,
          "CreateIndex": 0,
          "ModifyIndex": 0
        }"#]]
    .assert_eq(&json);
}

#[test]
fn configuration_round_trips() {
    let json = serde_json::to_vec(&config_response(&State::default(), None)).unwrap();
    let read = applied_to(&parse(&json).unwrap(), &CaConfig::default());
    assert_eq!(read.unwrap(), CaConfig::default());
}

#[test]
fn keys_are_replaced_and_absent_ones_take_their_defaults() {
    let hours = |hours: u64| Duration::from_secs(hours * 3600);
    let config = parse_config(r#"{"leaf_cert_ttl":"48h0m0s","CSRMaxPerSecond":"100"}"#).unwrap();
    assert_eq!((config.leaf_ttl, config.intermediate_ttl), (hours(48), hours(8760)));
    assert_eq!(config.csr_max_per_second, 100);

    for as_default in ["null", r#"{"SkipValidate":true}"#] {
        assert_eq!(parse_config(as_default).unwrap(), CaConfig::default());
    }

    let current = CaConfig { key_kind: KeyKind::Rsa4096, ..CaConfig::default() };
    let unchanged = applied_to(&parse(br#"{"Provider":"builtin","Config":{}}"#).unwrap(), &current);
    assert_eq!(unchanged.unwrap(), current);
}

#[test]
fn only_a_different_key_kind_counts_as_a_change() {
    let key = |config: &str| {
        let body = format!(r#"{{"Provider":"consul","Config":{config}}}"#);
        parse(body.as_bytes()).unwrap().key(KeyKind::EcP256).unwrap()
    };

    assert_eq!(key("{}"), KeyKindChange::Same(KeyKind::EcP256));
    assert_eq!(key(r#"{"PrivateKeyType":"ec","PrivateKeyBits":256}"#), KeyKindChange::Same(KeyKind::EcP256));
    assert_eq!(key(r#"{"PrivateKeyType":"rsa"}"#), KeyKindChange::Other(KeyKind::Rsa2048));
    assert_eq!(key(r#"{"PrivateKeyType":"ec","PrivateKeyBits":384}"#), KeyKindChange::Other(KeyKind::EcP384));
}

#[test]
fn supplied_key_overrides_the_current_kind_but_not_a_conflicting_one() {
    let key_change = |config: &str| {
        let body = format!(r#"{{"Provider":"consul","Config":{config}}}"#);
        parse(body.as_bytes()).unwrap().key_for_supplied(KeyKind::EcP256, KeyKind::Rsa4096)
    };

    let rsa = KeyKindChange::Other(KeyKind::Rsa4096);
    assert_eq!(key_change("{}").unwrap(), rsa);
    assert_eq!(key_change(r#"{"PrivateKeyType":"ec","PrivateKeyBits":256}"#).unwrap(), rsa, "the current kind");
    assert_eq!(key_change(r#"{"PrivateKeyType":"rsa","PrivateKeyBits":4096}"#).unwrap(), rsa);

    let refused = key_change(r#"{"PrivateKeyType":"rsa","PrivateKeyBits":2048}"#).unwrap_err().to_string();
    assert!(refused.contains("specify rsa-2048") && refused.contains("of type rsa-4096"), "{refused}");
}

#[test]
fn supplied_root_is_redacted_and_not_forwarded() {
    let body = br#"{"Provider":"consul","Config":{"private_key":"-----BEGIN A SECRET","RootCert":"c"}}"#;
    let update = parse(body).unwrap();
    assert!(!format!("{update:?}").contains("SECRET"));
    assert_eq!(update.supplied, Some(("-----BEGIN A SECRET".to_owned().into(), "c".into())));

    let refused = update.check_forwardable().unwrap_err().to_string();
    assert!(refused.contains("is not forwarded") && !refused.contains("SECRET"), "{refused}");
}

#[test]
fn absent_rotation_period_is_unchanged_and_zero_disables_it() {
    let period = |config: &str| {
        let body = format!(r#"{{"Provider":"consul","Config":{config}}}"#);
        parse(body.as_bytes()).unwrap().rotation_period
    };

    for absent in ["{}", r#"{"RotationPeriod":""}"#, r#"{"RotationPeriod":null}"#] {
        assert_eq!(period(absent), None, "{absent}");
    }
    for none in [r#"{"RotationPeriod":"0s"}"#, r#"{"RotationPeriod":0}"#] {
        assert_eq!(period(none), Some(None), "{none}");
    }
    assert_eq!(period(r#"{"RotationPeriod":"2160h"}"#), Some(Some(Duration::from_secs(2160 * 3600))));
}

#[test]
fn force_without_cross_signing_is_accepted_inside_or_beside_config() {
    for (body, without) in [
        (r#"{"Provider":"consul","Config":{}}"#, false),
        (r#"{"Provider":"consul","Config":{},"ForceWithoutCrossSigning":true}"#, true),
        (r#"{"Provider":"consul","Config":{"ForceWithoutCrossSigning":true}}"#, true),
    ] {
        assert_eq!(parse(body.as_bytes()).unwrap().without_cross_signing, without, "{body}");
    }
}

#[test]
fn unsupported_provider_is_rejected() {
    let external = parse(br#"{"Provider":"external","Config":{"Address":"http://a"}}"#);
    assert!(matches!(external, Err(ServiceError::Unsupported(_))));
}

#[test]
fn key_kinds_that_are_not_accepted_are_refused_with_the_list() {
    for config in
        [r#"{"PrivateKeyBits":224}"#, r#"{"PrivateKeyBits":521}"#, r#"{"PrivateKeyType":"dsa","PrivateKeyBits":1024}"#]
    {
        let refusal = parse_config(config).unwrap_err().to_string();
        assert!(refusal.contains("use one of ec 256, ec 384"), "{config}: {refusal}");
    }
}

#[test]
fn unknown_keys_and_changed_state_are_refused() {
    let refusal = parse_config(r#"{"LeafTTL":"72h"}"#).unwrap_err().to_string();
    assert!(refusal.contains("unknown field `LeafTTL`; valid fields are LeafCertTTL"), "{refusal}");

    let state = parse(br#"{"Provider":"consul","Config":{},"State":{"a":"b"}}"#).unwrap_err();
    assert!(state.to_string().starts_with("Provider State is read-only."));
    for absent in ["null", "{}"] {
        let body = format!(r#"{{"Provider":"consul","Config":{{}},"State":{absent}}}"#);
        assert!(parse(body.as_bytes()).is_ok());
    }

    assert!(matches!(parse(b"{}"), Err(ServiceError::Invalid(_))));
    assert!(matches!(parse(br#"{"Provider":"other"}"#), Err(ServiceError::Invalid(_))));
}
