//! The DER reader accepts exactly one encoding of each element, and the writer produces that encoding.

#![no_main]

use carrack_authority::{
    key::Der,
    x509::{common_name, der, name_text, signature::ecdsa_der_to_jws},
};
use carrack_fuzz::accepted;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    let mut pending = vec![Der::from(input)];
    while let Some(joined) = pending.pop() {
        let Some(elements) = accepted(der::split(joined.as_bytes())) else { continue };
        assert_eq!(elements.iter().map(Der::as_bytes).collect::<Vec<_>>().concat(), joined.as_bytes());
        for element in elements {
            let bytes = element.as_bytes();
            let length_octets = if bytes[1] < 0x80 { 0 } else { usize::from(bytes[1] & 0x7f) };
            let content = &bytes[2 + length_octets..];
            assert_eq!(der::write(bytes[0], &[content]), bytes, "a non-minimal encoding was accepted");
            if let Some(name) = common_name(&element) {
                assert!(name_text(&element).contains(&name));
            }
            if let Some(numbers) = ecdsa_der_to_jws(bytes, 32) {
                assert_eq!(numbers.len(), 64);
            }
            pending.push(Der::from(content));
        }
    }
});
