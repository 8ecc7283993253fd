//! Protobuf decoding is bounded in depth. The test fails if a dependency enables prost's `no-recursion-limit` feature.

use carrack_proto::envoy_auth::Value;
use prost::{Message, encoding::encode_varint};

/// A `Value` inside `depth` lists. Envoy's metadata is the only recursive message that carrack receives.
fn nested_lists(depth: usize) -> Vec<u8> {
    let field = |key: u8, content: Vec<u8>| {
        let mut bytes = vec![key];
        encode_varint(content.len() as u64, &mut bytes);
        [bytes, content].concat()
    };
    (0..depth).fold(Vec::new(), |value, _| field(0x32, field(0x0a, value)))
}

#[test]
fn nested_messages_and_unknown_groups_are_rejected_before_the_stack_overflows() {
    assert!(Value::decode(&*nested_lists(49)).is_ok());
    // 0x7b starts a group with the unknown field number 15.
    for bytes in [nested_lists(10_000), vec![0x7b; 100_000]] {
        let error = Value::decode(&*bytes).unwrap_err();
        assert!(error.to_string().contains("recursion limit"), "{error}");
    }
}
