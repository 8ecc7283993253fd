//! PEM and PKCS#7 decoding. Decoded blocks survive a round trip, and CRLF line endings do not change the result.

#![no_main]

use carrack_authority::x509::{
    chain_file,
    pem::{self, CERTIFICATE_REQUEST, PEM_BLOCKS_MAX, PEM_BYTES_MAX},
};
use carrack_fuzz::accepted;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    let text = String::from_utf8_lossy(input);
    for certificates in
        [chain_file::decode_binary(input), chain_file::decode_text(&text)].into_iter().filter_map(accepted)
    {
        assert!((1..=PEM_BLOCKS_MAX).contains(&certificates.len()));
        let encoded = pem::encode_certificates(&certificates);
        if encoded.len() <= PEM_BYTES_MAX {
            assert_eq!(chain_file::decode_text(&encoded), Ok(certificates));
        }
    }

    let blocks = accepted(pem::decode_certificates(&text));
    let with_crlf = text.replace('\n', "\r\n");
    if with_crlf.len() <= PEM_BYTES_MAX {
        assert_eq!(pem::decode_certificates(&with_crlf).ok(), blocks);
    }
    if let Some(blocks) = blocks {
        assert!((1..=PEM_BLOCKS_MAX).contains(&blocks.len()));
        assert_eq!(pem::decode_certificates(&pem::encode_certificates(&blocks)), Ok(blocks));
    }

    if let Some(block) = accepted(pem::decode_one(&text, CERTIFICATE_REQUEST, PEM_BYTES_MAX)) {
        let encoded = pem::encode(CERTIFICATE_REQUEST, &block);
        assert_eq!(pem::decode_one(&encoded, CERTIFICATE_REQUEST, PEM_BYTES_MAX), Ok(block));
    }
});
