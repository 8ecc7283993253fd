//! The metadata that OpenSSL, keytool and Windows add to a CSR is ignored, but cannot hide a request for CA powers.

use super::*;

/// From OpenSSL 3.0, with `challengePassword`, `unstructuredName`, Netscape extensions and nine subject attributes.
const OPENSSL: &str = include_str!("../fixtures/openssl_metadata.pem");
/// From the keytool of Java 17, with a subject key identifier and `authorityInfoAccess`.
const KEYTOOL: &str = include_str!("../fixtures/keytool.pem");

/// Encodes an OID under 1.3.6.1.4.1.311.
fn microsoft_oid(arcs: &[u8]) -> Vec<u8> {
    tlv(6, &[&[0x2b, 6, 1, 4, 1, 0x82, 0x37][..], arcs].concat())
}

fn microsoft_attribute(arcs: &[u8], value: &[u8]) -> Vec<u8> {
    sequence(&[&microsoft_oid(arcs), &tlv(0x31, value)])
}

fn microsoft_extension_request(extensions: &[&[u8]]) -> Vec<u8> {
    microsoft_attribute(&[2, 1, 14], &sequence(extensions))
}

fn bmp_string(text: &str) -> Vec<u8> {
    tlv(0x1e, &text.encode_utf16().flat_map(u16::to_be_bytes).collect::<Vec<u8>>())
}

fn web_names() -> Vec<u8> {
    alternative_names(&[(URI, WEB.as_bytes())])
}

fn with_attributes(attributes: &[&[u8]]) -> Vec<u8> {
    request_with(&*key(KeyKind::EcP256), &attributes.concat())
}

fn verify_for_order(der: &[u8]) -> Result<VerifiedCsr, CsrError> {
    VerifiedCsr::verify_for_order(der, &WEB.parse().unwrap(), &BTreeSet::new())
}

/// Verifies a CSR through the entry points of all routes, which must agree.
fn verify_for_every_route(der: &[u8]) -> VerifiedCsr {
    let verified = verify(der).unwrap();

    assert_eq!(verify_for_order(der).unwrap(), verified);
    assert_eq!(&verify_stub(der).unwrap(), verified.public_key());
    assert!(CsrPreview::read(der).unwrap().has_uri);
    verified
}

#[test]
fn csrs_from_openssl_and_keytool_are_accepted() {
    for text in [OPENSSL, KEYTOOL] {
        let verified = verify_for_every_route(from_pem(text).unwrap().as_bytes());

        assert_eq!(verified.identity(), &web());
        assert_eq!(verified.common_name(), Some("web.internal"));
    }
}

/// The attributes are those of MS-WCCE section 3.1.1.4.3.1.1.
#[test]
fn windows_metadata_has_no_effect() {
    let client = sequence(&[&[2, 1, 9], &tlv(0x0c, b"host"), &tlv(0x0c, b"CORP\\user"), &tlv(0x0c, b"certreq.exe")]);
    let provider = sequence(&[&[2, 1, 0], &bmp_string("Microsoft Software Key Storage Provider"), &[3, 1, 0]]);
    let metadata = [
        microsoft_attribute(&[13, 2, 3], &tlv(0x16, b"10.0.20348.2")),
        microsoft_attribute(&[21, 20], &client),
        microsoft_attribute(&[13, 2, 2], &provider),
        microsoft_attribute(&[13, 2, 1], &sequence(&[&bmp_string("CertificateTemplate"), &bmp_string("WebServer")])),
        microsoft_attribute(&[13, 2, 1], &sequence(&[&bmp_string("SAN"), &bmp_string("dns=db.internal")])),
    ]
    .concat();

    let template = sequence(&[&microsoft_oid(&[20, 2]), &tlv(4, &bmp_string("WebServer"))]);
    let standard = extension_request(&[&template, &web_names()]);
    let microsoft = microsoft_extension_request(&[&template, &web_names()]);
    let both = [&standard[..], &microsoft[..]].concat();

    let plain = VerifiedCsr::for_local_key(&*key(KeyKind::EcP256), web());
    for requests in [standard, microsoft, both] {
        assert_eq!(verify_for_every_route(&with_attributes(&[&metadata, &requests])), plain);
    }
}

#[test]
fn microsofts_extension_request_is_checked_like_the_standard_one() {
    let verify_with = |other: &[u8]| {
        verify(&with_attributes(&[&extension_request(&[&web_names()]), &microsoft_extension_request(&[other])]))
    };

    let ca = extension(19, true, &sequence(&[&[1, 1, 0xff]]));
    assert_eq!(verify_with(&ca), Err(CsrError::CaRequested));

    let other_names = alternative_names(&[(DNS, b"db.internal")]);
    assert!(matches!(verify_with(&other_names), Err(CsrError::Malformed(DerError::Duplicate { .. }))));
}

#[test]
fn refusals_name_the_extension_and_the_fix() {
    let must_staple = sequence(&[&[6, 8, 0x2b, 6, 1, 5, 5, 7, 1, 24], &tlv(4, &[0x30, 3, 2, 1, 5])]);
    let netscape_ca = sequence(&[&[6, 9, 0x60, 0x86, 0x48, 1, 0x86, 0xf8, 0x42, 1, 1], &tlv(4, &[3, 2, 2, 0x04])]);
    let cases = [
        (extension(19, false, &sequence(&[&[1, 1, 0xff]])), "basicConstraints"),
        (extension(15, false, &[3, 2, 2, 0x04]), "keyCertSign"),
        (extension(37, false, &sequence(&[&[6, 8, 0x2b, 6, 1, 5, 5, 7, 3, 9]])), "OCSPSigning"),
        (extension(30, false, &[0x30, 0]), "nameConstraints (2.5.29.30)"),
        (extension(33, false, &[0x30, 0]), "policyMappings"),
        (extension(36, false, &[0x30, 0]), "policyConstraints"),
        (extension(54, false, &[2, 1, 0]), "inhibitAnyPolicy"),
        (extension(32, true, &[0x30, 0]), "the critical extension certificatePolicies"),
        (extension(99, true, &[5, 0]), "the critical extension 2.5.29.99"),
        (must_staple, "OCSP Must-Staple"),
        (netscape_ca, "nsCertType"),
    ];

    let ignored = extension(98, false, &[5, 0]);
    for (refused, name) in cases {
        let csr = csr_with_extensions(&[&web_names(), &ignored, &refused]);
        assert_eq!(verify_for_order(&csr), verify(&csr));

        let message = verify(&csr).unwrap_err().to_string();
        assert!(message.contains(name) && message.contains("create the CSR without"), "{message}");
    }
}

#[test]
fn issuer_and_server_csrs_may_not_have_metadata() {
    let limits = CsrLimits::default();
    let names = alternative_names(&[(URI, b"spiffe://example.org")]);

    let csr = with_attributes(&[&microsoft_extension_request(&[&names])]);
    assert!(matches!(VerifiedIssuerCsr::verify(&csr, &limits), Err(CsrError::UnexpectedAttribute { .. })));
    assert!(matches!(VerifiedServerCsr::verify(&csr, &limits), Err(CsrError::UnexpectedAttribute { .. })));

    let csr = csr_with_extensions(&[&names, &extension(31, false, &[0x30, 0])]);
    assert!(matches!(VerifiedIssuerCsr::verify(&csr, &limits), Err(CsrError::UnknownExtension { .. })));
    assert!(matches!(VerifiedServerCsr::verify(&csr, &limits), Err(CsrError::UnknownExtension { .. })));
}

#[test]
fn an_empty_extension_request_is_accepted() {
    assert_eq!(verify_for_order(&csr_with_extensions(&[])).unwrap().identity(), &web());
}

#[test]
fn an_ecdsa_signature_algorithm_may_have_null_parameters() {
    let signer = key(KeyKind::EcP256);
    let attributes = tlv(0xa0, &extension_request(&[&web_names()]));
    let info = sequence(&[&[2, 1, 0], &[0x30, 0], signer.public_key().spki.as_bytes(), &attributes]);
    let with_parameters = |parameters: &[u8]| signed_request(&*signer, &info, &[ECDSA_SHA256, parameters].concat());

    verify_for_every_route(&with_parameters(&[5, 0]));
    assert!(matches!(verify(&with_parameters(&[4, 0])), Err(CsrError::Signature(_))));
}
