//! What may be said about the CA, what means a rotation, and what is refused.

use std::time::Duration;

use carrack_authority::ca_config::CaConfig;
use expect_test::expect;

use super::*;

fn parse(body: &[u8]) -> Result<CaConfigUpdate, ServiceError> {
    CaConfigUpdate::new(carrack_base::json_body::decode(body)?)
}

fn wanted(config: &str) -> Result<CaConfig, ServiceError> {
    let body = format!(r#"{{"Provider":"consul","Config":{config}}}"#);
    applied_to(&parse(body.as_bytes())?, &CaConfig::default())
}

fn applied_to(wanted: &CaConfigUpdate, present: &CaConfig) -> Result<CaConfig, ServiceError> {
    Ok(wanted.config_with(wanted.key(present.key_kind)?.kind()))
}

#[test]
fn the_configuration_is_shown_with_consuls_names_and_without_a_key() {
    let shown = serde_json::to_string_pretty(&config_response(&State::default(), None)).unwrap();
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
    .assert_eq(&shown);
}

#[test]
fn what_was_read_can_be_written_back() {
    let shown = serde_json::to_vec(&config_response(&State::default(), None)).unwrap();
    let read = applied_to(&parse(&shown).unwrap(), &CaConfig::default());
    assert_eq!(read.unwrap(), CaConfig::default());
}

#[test]
fn keys_are_replaced_and_absent_ones_take_their_defaults() {
    let hours = |hours: u64| Duration::from_secs(hours * 3600);
    let config = wanted(r#"{"leaf_cert_ttl":"48h0m0s","CSRMaxPerSecond":"100"}"#).unwrap();
    assert_eq!((config.leaf_ttl, config.intermediate_ttl), (hours(48), hours(8760)));
    assert_eq!(config.csr_max_per_second, 100);
    for as_default in ["null", r#"{"SkipValidate":true}"#] {
        assert_eq!(wanted(as_default).unwrap(), CaConfig::default());
    }
    let present = CaConfig { key_kind: KeyKind::Rsa4096, ..CaConfig::default() };
    let kept = applied_to(&parse(br#"{"Provider":"builtin","Config":{}}"#).unwrap(), &present);
    assert_eq!(kept.unwrap(), present);
}

#[test]
fn another_kind_of_key_is_another_root_and_what_was_read_is_none() {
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
fn a_supplied_key_has_its_own_kind_and_what_was_read_says_nothing_against_it() {
    let beside = |config: &str| {
        let body = format!(r#"{{"Provider":"consul","Config":{config}}}"#);
        parse(body.as_bytes()).unwrap().key_for_supplied(KeyKind::EcP256, KeyKind::Rsa4096)
    };
    let rsa = KeyKindChange::Other(KeyKind::Rsa4096);
    assert_eq!(beside("{}").unwrap(), rsa);
    assert_eq!(beside(r#"{"PrivateKeyType":"ec","PrivateKeyBits":256}"#).unwrap(), rsa, "as it was read");
    assert_eq!(beside(r#"{"PrivateKeyType":"rsa","PrivateKeyBits":4096}"#).unwrap(), rsa);
    let refused = beside(r#"{"PrivateKeyType":"rsa","PrivateKeyBits":2048}"#).unwrap_err().to_string();
    assert!(refused.contains("specify rsa-2048") && refused.contains("of type rsa-4096"), "{refused}");
}

#[test]
fn a_supplied_root_is_read_shown_nowhere_and_not_passed_on() {
    let body = br#"{"Provider":"consul","Config":{"private_key":"-----BEGIN A SECRET","RootCert":"c"}}"#;
    let wanted = parse(body).unwrap();
    assert!(!format!("{wanted:?}").contains("SECRET"));
    assert_eq!(wanted.supplied, Some(("-----BEGIN A SECRET".to_owned().into(), "c".into())));
    let refused = wanted.check_forwardable().unwrap_err().to_string();
    assert!(refused.contains("is not forwarded") && !refused.contains("SECRET"), "{refused}");
}

#[test]
fn a_rotation_period_that_is_absent_stays_and_zero_is_none() {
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
fn the_bridge_is_forgone_where_consuls_clients_say_so() {
    for (body, without) in [
        (r#"{"Provider":"consul","Config":{}}"#, false),
        (r#"{"Provider":"consul","Config":{},"ForceWithoutCrossSigning":true}"#, true),
        (r#"{"Provider":"consul","Config":{"ForceWithoutCrossSigning":true}}"#, true),
    ] {
        assert_eq!(parse(body.as_bytes()).unwrap().without_cross_signing, without, "{body}");
    }
}

#[test]
fn providers_that_are_not_here_are_refused_as_not_implemented() {
    let external = parse(br#"{"Provider":"external","Config":{"Address":"http://a"}}"#);
    assert!(matches!(external, Err(ServiceError::Unsupported(_))));
}

#[test]
fn key_kinds_that_are_not_accepted_are_refused_with_the_list() {
    for config in
        [r#"{"PrivateKeyBits":224}"#, r#"{"PrivateKeyBits":521}"#, r#"{"PrivateKeyType":"dsa","PrivateKeyBits":1024}"#]
    {
        let refusal = wanted(config).unwrap_err().to_string();
        assert!(refusal.contains("use one of ec 256, ec 384"), "{config}: {refusal}");
    }
}

#[test]
fn unknown_keys_and_changed_state_are_refused() {
    let refusal = wanted(r#"{"LeafTTL":"72h"}"#).unwrap_err().to_string();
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
