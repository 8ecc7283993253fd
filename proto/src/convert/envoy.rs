//! Packs messages for Envoy into protobuf `Any` values.

use prost::Message;

use crate::envoy_secrets::Any;

/// Wraps `message` in an `Any`. `type_url` (`type.googleapis.com/envoy...`) only identifies the type and is never
/// fetched.
pub fn pack_any(type_url: &str, message: &impl Message) -> Any {
    Any { type_url: type_url.into(), value: message.encode_to_vec().into() }
}
