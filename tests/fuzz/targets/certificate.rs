//! Certificates, alone and as a concatenated chain. The parsed fields agree with x509-parser.

#![no_main]

use std::time::Duration;

use carrack_authority::{
    key::Der,
    x509::{
        CertificateFacts, Usage,
        chain::check_issuer,
        der, name_text, pem,
        supplied::{SuppliedRootRequirements, check_supplied},
        verify_chain,
    },
};
use carrack_fuzz::{NOW, accepted, trust_domain};
use libfuzzer_sys::fuzz_target;
use x509_parser::prelude::{FromDer, X509Certificate};

fuzz_target!(|input: &[u8]| {
    let chain = der::split(input).unwrap_or_else(|_| vec![Der::from(input)]);
    let facts: Vec<_> = chain.iter().map(|certificate| read_and_compare(certificate.as_bytes())).collect();
    let (Some(Some(first)), Some(Some(root))) = (facts.first(), facts.last()) else { return };

    let trust_domain = trust_domain();
    let hour = Duration::from_secs(3600);
    let requirements = SuppliedRootRequirements {
        key: &first.public_key,
        trust_domain: &trust_domain,
        leaf_ttl: hour,
        intermediate_ttl: 3 * hour,
        now: NOW,
        bundle: &[],
        without_cross_signing: false,
    };
    if let Some(supplied) = accepted(check_supplied(&pem::encode_certificates(&chain), &requirements)) {
        assert!(supplied.root.facts.is_ca && supplied.root.facts == *first);
    }
    accepted(check_issuer(chain[0].as_bytes(), &first.public_key, root, &trust_domain, NOW));

    let encoded: Vec<_> = chain.iter().map(Der::as_bytes).collect();
    if let [leaf, intermediates @ .., anchor] = &encoded[..]
        && accepted(verify_chain(leaf, intermediates, &[anchor], NOW, Usage::Client)).is_some()
    {
        assert!(!first.is_ca && first.is_valid_at(NOW) && first.uris.len() == 1);
    }
});

fn read_and_compare(der: &[u8]) -> Option<CertificateFacts> {
    // `carrack inspect` passes certificates to x509-parser without checking them first.
    let reference = X509Certificate::from_der(der);
    let facts = accepted(CertificateFacts::read(der))?;
    assert!(facts.not_before <= facts.not_after);
    assert!(!name_text(&facts.subject).is_empty());

    if let Ok((rest, reference)) = reference {
        assert!(rest.is_empty());
        assert_eq!(facts.public_key.spki.as_bytes(), reference.public_key().raw);
        // carrack compares names as opaque bytes. x509-parser truncates a name at its first malformed attribute.
        assert!(facts.subject.as_bytes().starts_with(reference.subject().as_raw()));
        assert!(facts.issuer.as_bytes().starts_with(reference.issuer().as_raw()));
        assert_eq!(i64::try_from(facts.not_before.seconds()), Ok(reference.validity().not_before.timestamp()));
        assert_eq!(i64::try_from(facts.not_after.seconds()), Ok(reference.validity().not_after.timestamp()));
        if let Ok(Some(constraints)) = reference.basic_constraints() {
            assert_eq!(facts.is_ca, constraints.value.ca);
        }
    }
    Some(facts)
}
