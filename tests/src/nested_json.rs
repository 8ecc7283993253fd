//! JSON that overflows the stack of a parser with RUSTSEC-2026-0650. serde_json parses the string under a private key as
//! another document, and affected versions give each of these documents a new depth limit.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use serde_json::{Value, json};

use crate::{cluster::Cluster, leaf::leaf_path};

const RAW_VALUE_KEY: &str = "$serde_json::private::RawValue";
/// The nesting of each embedded document, which is just below the parser's limit of 128.
const LISTS_PER_LAYER: usize = 126;
/// Leaves room for other fields in a request body of 64 KiB.
pub const BODY_BYTES: usize = 62 << 10;
/// Leaves room for base64 and the other parts in a JWT of 16 KiB.
const JWT_PART_BYTES: usize = 11 << 10;

/// Returns the deepest such object whose JSON has at most `bytes_max` bytes.
pub fn value(bytes_max: usize) -> Value {
    let open = "[".repeat(LISTS_PER_LAYER);
    let close = "]".repeat(LISTS_PER_LAYER);
    let mut text = "0".to_owned();

    loop {
        // The short escapes would double the backslashes in every layer.
        let escaped = text.replace('\\', r"\u005c").replace('"', r"\u0022");
        let deeper = format!(r#"{open}{{"{RAW_VALUE_KEY}":"{escaped}"}}{close}"#);
        if json!({ RAW_VALUE_KEY: deeper }).to_string().len() > bytes_max {
            return json!({ RAW_VALUE_KEY: text });
        }
        text = deeper;
    }
}

/// Returns two JWTs with invalid signatures: one with [`value`] in its header, and one with it in its claims.
pub fn tokens() -> [String; 2] {
    let encode = |part: &Value| URL_SAFE_NO_PAD.encode(part.to_string());
    let token = |header: Value, claims: Value| format!("{}.{}.c2lnbmF0dXJl", encode(&header), encode(&claims));
    let nested = value(JWT_PART_BYTES);

    [
        token(json!({ "alg": "ES256", "nested": nested }), json!({})),
        token(json!({ "alg": "ES256" }), json!({ "nested": nested })),
    ]
}

/// Asserts that a server of `cluster` is still running, and issues a certificate.
#[track_caller]
pub fn assert_survived(cluster: &Cluster) {
    let leaf = cluster.client().read(&leaf_path("survivor"));
    assert!(leaf.is_ok(), "{leaf:?}\n{}", cluster.any().log_tail());
}
