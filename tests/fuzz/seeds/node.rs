//! Seed inputs for the targets that need the `node` feature.

use std::{fs, path::Path};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use carrack_agent::enroll::agent_token::AgentTokenText;
use carrack_authority::{
    Command,
    id::{Digest, Serial},
    key::{Der, Signer},
    revocation::crl::Crl,
    spiffe::{Name, SpiffeId},
    state::StateRecord,
    x509::{crl::CrlContents, pem},
};
use carrack_base::jwt::{document, jwk, svid};
use carrack_fuzz::{LOGIN_CLAIMS, NOW, OIDC_CLAIMS, OIDC_CONFIG, TestSigner, fixed_ca, trust_domain};
use carrack_proto::{
    agent::{CrlDocument, ListUpdate},
    convert::crl::crl_to_wire,
    lists::delta::diff,
    stored::{self, Kind, Schema},
};
use carrack_server::enroll::{federation_token::FederationTokenText, join_token::JoinTokenText};
use prost::Message;
use serde_json::json;

use crate::{DAY, Result, write};

const SELECTORS: [&str; 5] = [
    r#"value.name == "pr-12" and not (Port != 8080 or Local == false)"#,
    r#"value.name not matches "^pr-\d+$" or value["é"] matches `^\w{1,63}$`"#,
    r#""dev" in list.groups and "name" in value and list.groups not contains "\x41\u00e9\101\n""#,
    r#"value.empty is empty or "/value/name" is not empty"#,
    "Policies.Name == web",
];

const OIDC_INPUTS: [&str; 7] = [
    OIDC_CONFIG,
    OIDC_CLAIMS,
    "http://localhost:1/callback",
    r#"{"token_endpoint":"https://a.example/t","token_endpoint_auth_methods_supported":["client_secret_post"]}"#,
    r#"{"sub":"u1","email":"a@b","email_verified":"true","groups":["a"],"org":{"team":"db"},"_claim_names":{"a":"b"}}"#,
    r#"{"device_code":"d","user_code":"AB-CD","verification_uri":"https://a.example","interval":"5","expires_in":600}"#,
    r#"{"error":"slow_down","error_codes":[70016]}"#,
];

const CONSUL_RECORDS: [&[u8]; 5] = [
    b"\x00\x81\xaaDatacenter\xa3dc1\x0f\x81\xa9ClusterID\xa1a",
    b"\x0d\x82\xa6Active\xc3\xa8RootCert\xa1c\x0e\x82\xa8RootCert\xa1c\xaaPrivateKey\xa1k",
    b"\x11\x81\xaeExpirationTime\xaf\x01\x00\x00\x00\x0e\xe2\xc5ad\x1f>\x1b\x8b\x00\x00",
    b"\x16\xda\x00\x23\xb2service-intentions\x81\xa5Entry\x81\xa4Name\xa2db",
    b"\x41\xa8\x0a\x04shop\x30\x01",
];

pub(crate) fn write_jose_seeds(root: &Der, key: &TestSigner, subject: &SpiffeId) -> Result {
    write("bundle", document::write([root], [key.public_key()], 7, DAY).to_string())?;
    write("bundle", document::write([], [key.public_key()], 7, DAY).to_string())?;
    write("bundle", pem::encode_certificates([root]))?;

    write("jwks", pem::encode("PUBLIC KEY", &key.public_key().spki))?;
    let mut jwk = jwk::for_oidc(key.public_key());
    write("jwks", json!({ "keys": [jwk] }).to_string())?;
    write(
        "acme",
        json!({ "alg": jwk["alg"], "jwk": jwk, "nonce": "a", "url": "https://a/acme/new-account" }).to_string(),
    )?;
    jwk["key_ops"] = json!(["verify"]);
    write("jwks", json!({ "keys": [jwk, { "kty": "oct", "use": "enc" }] }).to_string())?;

    let audiences = &["carrack".into()];
    let claims = svid::Claims { subject, audiences, issuer: None, issued_at: NOW, expires_at: NOW.plus(DAY) };
    write("jwt", svid::sign(key, &claims)?)
}

pub(crate) fn write_keyless_seeds() -> Result {
    CONSUL_RECORDS
        .iter()
        .try_for_each(|record| write("consul_snapshot", [b"\x81\xa9LastIndex\x07", *record].concat()))?;
    SELECTORS.iter().try_for_each(|selector| write("selector", selector))?;
    OIDC_INPUTS.iter().try_for_each(|input| write("oidc", input))?;
    for header in [r#"{"alg":"EdDSA"}"#, r#"{"alg":"EdDSA","typ":"JWT","kid":"a","crit":["b64"],"b64":true}"#] {
        write("jwt", format!("{header}\n{LOGIN_CLAIMS}"))?;
    }

    let extensions = b"\0\x17\0\0\0\x0b\0\x09\0\0\x06a.test\0\x0d\0\x04\0\x02\x04\x03";
    let hello = [&b"\x16\x03\x01\0\x46\x01\0\0\x42\x03\x03"[..], &[7; 32], b"\0\0\x02\x13\x01\x01\0", extensions];
    write("client_hello", hello.concat())?;

    let pod = "pod9f1c0d52-7b0e-4c8a-8d0e-5a4f6b1c2d3e";
    let id = "b".repeat(64);
    let slices = format!("/kubepods.slice/kubepods-{}.slice/crio-{id}.scope", pod.replace('-', "_"));
    for path in [format!("/../../../besteffort/{pod}/{id}"), slices, "/system.slice/api.service".into()] {
        write("cgroup", format!("4:cpu,cpuacct:{path}\n1:name=systemd:{path}\n0::/\n"))?;
    }

    write("acme", r#"{"protected":"eyJhbGciOiJIUzI1NiIsImtpZCI6ImEifQ","payload":"e30","signature":"AAAA"}"#)?;
    write_manifests()?;
    write_frames()?;
    write_tokens()?;
    write_list_updates()?;
    write_envelopes()
}

/// Writes a CRL and a list of revoked leaves, each with a delta that adds one entry.
fn write_list_updates() -> Result {
    let (ca, key) = fixed_ca();
    let signer = ca.key_id.unwrap_or(ca.public_key.id);
    let crl_document = |count: u8| -> Result<Vec<u8>> {
        let number = count.into();
        let entries = (1..=count).map(|entry| (Serial([entry; 20]), NOW)).collect();
        let der = CrlContents { number, this_update: NOW, entries }.sign(&ca, &key)?;

        let crl = Crl { signer, root: signer, number, this_update: NOW, not_after: ca.not_after, der };
        Ok(CrlDocument { crl: Some(crl_to_wire(&crl)), issuer: None }.encode_to_vec())
    };
    write_list_update(&signer.0, crl_document(3)?, &crl_document(4)?)?;

    // The expiry cutoff has 8 bytes, and each entry has 28.
    let revoked_document = |count: u8| Vec::from_iter(0..8 + 28 * count);
    write_list_update(&[], revoked_document(3), &revoked_document(4))
}

fn write_list_update(crl_signer: &[u8], base: Vec<u8>, target: &[u8]) -> Result {
    let update = ListUpdate {
        crl_signer: crl_signer.to_vec().into(),
        digest: Der::from(target).digest().0.to_vec().into(),
        deltas: vec![diff(&base, target)],
        complete: Some(base.into()),
    };
    write("list_update", update.encode_to_vec())
}

fn write_manifests() -> Result {
    let annotations = json!({
        "consul.hashicorp.com/connect-inject": "true",
        "consul.hashicorp.com/connect-service-port": "http",
        "consul.hashicorp.com/connect-service-upstreams": "db.shop:5432:dc2,prepared_query:cache:6379",
        "consul.hashicorp.com/sidecar-proxy-cpu-limit": "100m",
    });
    let container = json!({
        "name": "web",
        "ports": [{ "name": "http", "containerPort": 8080 }],
        "readinessProbe": { "httpGet": { "path": "/ready", "port": "http" } },
    });
    let pod = json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": { "name": "web", "annotations": annotations },
        "spec": { "containers": [container] },
    });

    let values = include_str!("../../foreign/manifests.yaml");
    write("inject", format!("{pod}\n---\nkind: List\nitems: [{pod}]\n{values}"))?;

    let kind = json!({ "group": "", "version": "v1", "kind": "Pod" });
    let request = json!({ "uid": "1", "kind": kind, "operation": "CREATE", "namespace": "shop", "object": pod });
    let review = json!({ "apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "request": request });
    write("inject", review.to_string())
}

fn write_frames() -> Result {
    let frame = |kind: u8, flags: u8, payload: &[u8]| -> Result<Vec<u8>> {
        Ok([&[0, 0, u8::try_from(payload.len())?, kind, flags, 0, 0, 0, 1], payload].concat())
    };
    let literal = frame(1, 4, b"\x40\x0a:authority\x0crun%2Fa.sock\x83")?;
    write("hpack", [frame(4, 0, b"")?, literal, frame(0, 1, b"%2F")?].concat())?;
    write("hpack", frame(1, 4, b"\x40\x88\xb8\x3b\x53\x39\xec\x32\x7d\x7f\x83\x1a\xa2\xc3")?)?;
    write("hpack", [frame(1, 0x28, b"\x02\0\0\0\0\x10\x01\x05a%\0\0")?, frame(9, 4, b"2Fb")?].concat())
}

fn write_tokens() -> Result {
    let name = Name::parse("name", "dc1")?;
    let pin = Digest([9; 32]);
    let addresses = || vec!["10.0.0.1:8503".to_owned()];
    let join = JoinTokenText {
        secret: [7; 32].into(),
        pin,
        addresses: addresses(),
        datacenter: name.clone(),
        node_name: name.clone(),
    };
    let agent = AgentTokenText {
        secret: [7; 32].into(),
        pin,
        addresses: addresses(),
        trust_domain: trust_domain(),
        datacenter: name.clone(),
        node: name.clone(),
    };
    let federation = FederationTokenText {
        wan_addresses: vec!["203.0.113.7:8302".into()],
        secret: [7; 32].into(),
        pin,
        addresses: addresses(),
        primary: name.clone(),
        trust_domain: trust_domain(),
        datacenter: name,
    };

    for text in [join.expose_text(), agent.expose_text(), federation.expose_text()] {
        let (_, payload) = text.split_once('.').ok_or("a token has no prefix")?;
        write("join_token", URL_SAFE_NO_PAD.decode(payload)?)?;
        write("join_token", &*text)?;
    }
    Ok(())
}

/// Writes seeds from the golden files, which hold the encoding of every stored type and variant in hexadecimal.
fn write_envelopes() -> Result {
    for version in fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../proto/tests/golden"))? {
        for file in fs::read_dir(version?.path())? {
            let path = file?.path();
            let mut text = fs::read_to_string(&path)?;
            if path.extension().is_some_and(|extension| extension == "hex") {
                text.retain(|character| character != '\n');
            }
            text.split_whitespace().filter(|word| word.starts_with("636b")).try_for_each(write_envelope)?;
        }
    }
    Ok(())
}

fn write_envelope(hex: &str) -> Result {
    let bytes = (0..hex.len()).step_by(2).map(|index| Ok(u8::from_str_radix(&hex[index..index + 2], 16)?));
    let bytes = bytes.collect::<Result<Vec<u8>>>()?;
    // The golden files store single commands and records. Servers exchange lists of them.
    if let Ok(command) = stored::decode::<Command>(Kind::Commands, &bytes) {
        write("envelope", stored::encode(Kind::Forward, Schema::FIRST, &vec![command])?)
    } else if let Ok(record) = stored::decode::<StateRecord>(Kind::SnapshotRecords, &bytes) {
        write("envelope", stored::encode(Kind::SnapshotRecords, Schema::FIRST, &vec![record])?)
    } else {
        write("envelope", bytes)
    }
}
