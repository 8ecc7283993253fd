//! Every container format yields the same certificates, and damaged input is refused.

use proptest::prelude::*;

use super::*;
use crate::x509::{
    der::write,
    testing::{TestSigner, make_root},
};

fn certificates() -> Vec<Der> {
    [1, 2].map(|seed| make_root(&TestSigner::seeded(seed)).der).into()
}

fn indefinite(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    [&[tag, 0x80][..], &parts.concat(), &[0, 0]].concat()
}

fn signed_data(certificates: &[Der], element: fn(u8, &[&[u8]]) -> Vec<u8>) -> Vec<u8> {
    let content_type = |last| write(6, &[&[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 7, last]]);
    let set = element(0xa0, &certificates.iter().map(Der::as_bytes).collect::<Vec<_>>());
    let data = element(0x30, &[&content_type(1), &element(0xa0, &[&[4, 2, 0, 0]])]);
    let signed = element(0x30, &[&[2, 1, 1], &[0x31, 0], &data, &set, &[0x31, 0]]);
    element(0x30, &[&content_type(2), &element(0xa0, &[&signed])])
}

#[test]
fn every_container_yields_the_same_certificates() {
    let expected = certificates();
    let joined = [expected[0].as_bytes(), expected[1].as_bytes(), expected[0].as_bytes()].concat();

    for bytes in [signed_data(&expected, write), signed_data(&expected, indefinite), joined] {
        assert_eq!(decode_binary(&bytes).unwrap(), expected);
        assert_eq!(decode_binary(&[&bytes[..], b"\r\n\0"].concat()).unwrap(), expected);
        assert_eq!(decode_text(&BASE64_STANDARD.encode(&bytes)).unwrap(), expected);
        for label in CONTAINER_LABELS.into_iter().chain([pem::CERTIFICATE]) {
            assert_eq!(decode_text(&pem::encode(label, &bytes.clone().into())).unwrap(), expected, "{label}");
        }
    }
}

#[test]
fn text_around_and_between_blocks_is_ignored() {
    let expected = certificates();
    let [first, second] = [0, 1].map(|index| pem::encode(pem::CERTIFICATE, &expected[index]));
    let trusted = pem::encode(TRUSTED_CERTIFICATE, &[expected[0].as_bytes(), &[0x30, 0]].concat().into());
    let crl = pem::encode(CRL, &vec![0x30, 0].into());

    for text in [
        format!("{}{second}", first.trim_end()),
        format!("\u{feff}subject=a\n{first}--------\n\u{feff}{second}{crl}end").replace('\n', "\r\n"),
        format!("{first}{second}").replace('\n', " "),
        format!("{trusted}{second}{first}"),
        expected.iter().map(|der| BASE64_STANDARD.encode(der.as_bytes()) + "\n").collect(),
    ] {
        assert_eq!(decode_text(&text).unwrap(), expected, "{text}");
    }
}

#[test]
fn keys_and_incomplete_files_are_refused() {
    let text = pem::encode_certificates(&certificates());
    let key = pem::encode("PRIVATE KEY", &vec![0x30, 3, 2, 1, 0].into());
    assert!(matches!(decode_text(&format!("{text}{key}")), Err(ChainFileError::OtherBlock { .. })));
    assert_eq!(decode_text(&key.replace("PRIVATE KEY", "CERTIFICATE")), Err(ChainFileError::KeyContainer));
    assert_eq!(decode_binary(&signed_data(&[], write)), Err(ChainFileError::NoCertificate));

    for damaged in [&text[40..], &text[..text.len() - 40]] {
        assert!(matches!(decode_text(damaged), Err(ChainFileError::DamagedBlock(_))), "{damaged}");
    }
    for bytes in [signed_data(&certificates(), write), signed_data(&certificates(), indefinite)] {
        assert!((0..bytes.len()).all(|length| decode_binary(&bytes[..length]).is_err()));
    }

    let numbered = |number: usize| write(0x30, &[&[0x30, 0, 0x30, 0], &write(3, &[&number.to_be_bytes()])]);
    let many: Vec<u8> = (0..=PEM_BLOCKS_MAX).flat_map(numbered).collect();
    assert_eq!(decode_binary(&many), Err(ChainFileError::TooMany));
    assert!(decode_binary(&[0x30, 0x80].repeat(100_000)).is_err());
}

proptest! {
    #[test]
    fn a_corrupted_container_yields_only_its_own_bytes(position in any::<prop::sample::Index>(), byte in any::<u8>()) {
        let mut bytes = signed_data(&certificates(), indefinite);
        *position.get_mut(&mut bytes) = byte;

        for der in decode_binary(&bytes).unwrap_or_default() {
            prop_assert!(bytes.windows(der.as_bytes().len()).any(|window| window == der.as_bytes()));
        }
    }
}
