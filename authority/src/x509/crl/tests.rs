//! CRLs as another library reads them, and the CRLs that a datacenter must refuse to relay.

use std::sync::Arc;

use x509_parser::{prelude::FromDer, revocation_list::CertificateRevocationList};

use super::*;
use crate::{
    key::KeyKind,
    revocation::crl::CrlRecord,
    roots::root::NewRoot,
    x509::testing::{DAY, NOW, TestSigner, authority, create_cross_cert, key, make_issuer, make_root},
};

fn contents(entries: usize) -> CrlContents {
    let serial =
        |number: usize| Serial::from_random(Der::from(&number.to_be_bytes()[..]).digest().0[..20].try_into().unwrap());
    let at = NOW.floor_to_second();
    CrlContents { number: 0x80, this_update: at, entries: (0..entries).map(|number| (serial(number), at)).collect() }
}

#[test]
fn every_key_type_signs_a_full_crl_that_expires_with_its_signer() {
    for kind in KeyKind::ALL {
        let ca = make_root(&*key(kind)).facts;
        let full = contents(CRL_ENTRIES_MAX);
        let crl = full.sign(&ca, &*key(kind)).unwrap();
        assert_eq!(CrlContents::read_signed_by(crl.as_bytes(), &ca), Ok(full), "{kind}");

        let (_, parsed) = CertificateRevocationList::from_der(crl.as_bytes()).unwrap();
        assert_eq!(parsed.issuer().as_raw(), ca.subject.as_bytes());
        assert_eq!(u64::try_from(parsed.next_update().unwrap().timestamp()), Ok(ca.not_after.seconds()));
        assert_eq!(parsed.iter_revoked_certificates().count(), CRL_ENTRIES_MAX);
    }
}

#[test]
fn a_crl_that_could_break_a_verifier_is_rejected() {
    let signer = TestSigner::seeded(1);
    let ca = make_root(&signer).facts;
    let read = |entries, signed_as: CertificateFacts| {
        CrlContents::read_signed_by(contents(entries).sign(&signed_as, &signer)?.as_bytes(), &ca)
    };

    let other = make_root(&TestSigner::seeded(2)).facts;
    let cases = [
        (0, CertificateFacts { subject: other.subject, ..ca.clone() }, "issuer name"),
        (0, CertificateFacts { key_identifier: other.key_identifier, ..ca.clone() }, "authority key identifier"),
        (0, CertificateFacts { not_after: NOW.plus(DAY), ..ca.clone() }, "nextUpdate"),
        (CRL_ENTRIES_MAX + 1, ca.clone(), "number of entries"),
    ];
    for (entries, signed_as, field) in cases {
        assert_eq!(read(entries, signed_as), Err(CrlError::Unexpected(field)));
    }

    let key_usages = Some(KeyUsages::CERTIFICATE_SIGN);
    assert_eq!(read(0, CertificateFacts { key_usages, ..ca.clone() }), Err(CrlError::NotACrlSigner));

    let crl = contents(1).sign(&ca, &signer).unwrap();
    for position in 0..crl.as_bytes().len() {
        let mut altered = crl.as_bytes().to_vec();
        altered[position] ^= 1;
        assert!(CrlContents::read_signed_by(&altered, &ca).is_err(), "byte {position}");
    }
}

#[test]
fn only_a_root_and_its_issuers_can_publish_a_crl() {
    let [root_key, issuer_key, other_key] = [1, 2, 3].map(|seed| Arc::new(TestSigner::seeded(seed)));
    let certificate = make_root(&*root_key);
    let other_root = make_root(&*other_key);
    let CertificateFacts { not_before, not_after, ref public_key, .. } = certificate.facts;
    let root = NewRoot {
        id: public_key.id,
        provider: String::new(),
        certificate: certificate.der.clone(),
        chain: Vec::new(),
        key_kind: public_key.kind,
        not_before,
        not_after,
        sealed_key: None,
    };

    let ca = authority(&certificate, root_key);
    let verify = |issuer: crate::x509::SignedCertificate, signer: &TestSigner| {
        CrlRecord::verify(&root, Some(issuer.der), contents(1).sign(&issuer.facts, signer)?)
            .map(|record| record.crl.signer)
    };

    assert_eq!(verify(make_issuer(&ca, &*issuer_key), &issuer_key), Ok(issuer_key.public_key().id));
    assert!(matches!(verify(make_issuer(&ca, &*issuer_key), &other_key), Err(CrlError::Signature(_))));
    assert_eq!(verify(create_cross_cert(&ca, &other_root), &other_key), Err(CrlError::Unexpected("signer")));
    let foreign = make_issuer(&authority(&other_root, other_key), &*issuer_key);
    assert!(matches!(verify(foreign, &issuer_key), Err(CrlError::Certificate(_))));

    assert!(CrlRecord::verify(&root, None, ca.sign_crl(&contents(0)).unwrap()).is_ok());
    assert!(CrlRecord::verify(&root, None, ca.sign_crl(&contents(1)).unwrap()).is_ok());
}
