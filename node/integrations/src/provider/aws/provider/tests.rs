//! Tests of the AWS provider against the fake service from the `carrack-aws-pca` tests.

use std::time::Duration;

use carrack_authority::{
    issuance::leaf::{LeafIssuer, LeafProfile},
    key::{KeyKind, Signer},
    spiffe::{Identity, SpiffeId},
    time::Timestamp,
    x509::{CsrLimits, RequestedName, Usage, VerifiedCsr, VerifiedIssuerCsr, build_csr, verify_chain},
};
use carrack_base::{
    keys::{aws_lc::AwsLcKeyFactory, secret::KeyFactory},
    system::{SystemClock, SystemEntropy},
};
use carrack_ports::{NamedThreads, WallClock};

use super::*;
use crate::provider::testing::{DAY, Fixture, name, published, serial, trust_domain};

#[path = "../../../../../aws-pca/tests/it/alone.rs"]
mod alone;
#[path = "../../../../../aws-pca/tests/it/service/mod.rs"]
#[expect(dead_code, reason = "the client's tests use more of it")]
mod service;

fn new_key() -> std::sync::Arc<dyn Signer> {
    AwsLcKeyFactory.signer(&AwsLcKeyFactory.generate(KeyKind::EcP256).unwrap()).unwrap()
}

/// An issuer and a leaf under a root of this provider.
async fn issue_chain(provider: &dyn CaProvider, root: &Root, now: Timestamp) -> [Der; 2] {
    let key = new_key();
    let csr = build_csr(&*key, &RequestedName::Issuer(&trust_domain())).unwrap();
    let to_sign = IssuerToSign {
        csr: VerifiedIssuerCsr::verify(csr.as_bytes(), &CsrLimits::default()).unwrap(),
        datacenter: name("dc1"),
        server: name("a"),
        now,
        ttl: DAY * 365,
        serial: serial(),
    };
    let issuer = provider.sign_issuer(root, to_sign).await.unwrap();

    let facts = CertificateFacts::read(root.material.certificate.as_bytes()).unwrap();
    let leaf_issuer = LeafIssuer::new(issuer.der.clone(), &facts, key, trust_domain(), name("dc1")).unwrap();
    let web = Identity::Spiffe(SpiffeId::service(trust_domain(), name("dc1"), name("web")));
    let csr = build_csr(&*new_key(), &RequestedName::Leaf(&web)).unwrap();
    let csr = VerifiedCsr::verify(csr.as_bytes(), &CsrLimits::default()).unwrap();
    let leaf = leaf_issuer.sign(&LeafProfile { csr: &csr, serial: serial(), now, clocks: now, ttl: DAY * 3 });
    [issuer.der, leaf.unwrap().der]
}

#[test]
fn aws_root_signs_issuers_and_cross_signs_the_next_root() {
    let test_name = "provider::aws::provider::tests::aws_root_signs_issuers_and_cross_signs_the_next_root";
    alone::alone(test_name, &[], async || {
        let service = service::Service::start();
        let fixture = Fixture::new();
        let now = SystemClock.now();
        let key_factory = std::sync::Arc::new(AwsLcKeyFactory);
        let entropy = std::sync::Arc::new(SystemEntropy);
        let ports = ExternalProviderPorts { key_factory, entropy, workers: std::sync::Arc::new(NamedThreads) };
        let settings = service.settings();
        let settings = AwsSettings {
            endpoint: settings.endpoint,
            region: settings.region,
            deletes_on_exit: true,
            ..AwsSettings::default()
        };
        let aws = AwsProvider::new("aws-pca-1", settings.clone(), &ports);

        let request = RootRequest { now, ..fixture.request(KeyKind::EcP256, DAY * 3650) };
        let plan = aws.check_next_root(&request).await.unwrap();
        assert!(plan.contains("AWS Private CA"), "{plan}");

        let old = published(aws.create_root(request.clone()).await.unwrap());
        let restarted = AwsProvider::new("aws-pca-1", settings, &ports);
        assert_eq!(
            restarted.create_root(request.clone()).await.unwrap(),
            old.material,
            "a retry must find the existing root"
        );

        let [issuer, leaf] = issue_chain(&restarted, &old, now).await;
        let anchor = old.material.certificate.clone();
        let verify = |leaf: &Der, intermediates: &[&[u8]]| {
            verify_chain(leaf.as_bytes(), intermediates, &[anchor.as_bytes()], now, Usage::Server).map(drop)
        };
        assert_eq!(verify(&leaf, &[issuer.as_bytes()]), Ok(()));

        let next = RootRequest { is_named_by_sha1: true, bundle: vec![anchor.clone()], ..request };
        let next = published(fixture.provider.create_root(next).await.unwrap());
        let request = fixture.provider.create_cross_sign_csr(&next, &trust_domain()).await.unwrap();
        let to_sign = |request| CrossCertToSign {
            next_root: next.material.certificate.clone(),
            request,
            trust_domain: trust_domain(),
            now: now.plus(Duration::from_secs(1)),
            serial: serial(),
        };

        let refused = restarted.cross_sign(&old, to_sign(None)).await.unwrap_err().to_string();
        assert!(refused.contains("--without-cross-signing"), "{refused}");
        let cross_cert = restarted.cross_sign(&old, to_sign(request)).await.unwrap();
        let [issuer, leaf] = issue_chain(&fixture.provider, &next, now).await;
        assert_eq!(verify(&leaf, &[issuer.as_bytes(), cross_cert.certificate.as_bytes()]), Ok(()));

        restarted.release_root(&old).await.unwrap();
        assert_eq!(service.calls("DeleteCertificateAuthority"), 1);
    });
}

#[test]
fn the_plan_checks_access_and_the_usage_mode_without_creating_a_ca() {
    let test_name = "provider::aws::provider::tests::the_plan_checks_access_and_the_usage_mode_without_creating_a_ca";
    alone::alone(test_name, &[], async || {
        let service = service::Service::start();
        let now = SystemClock.now();
        let key_factory = std::sync::Arc::new(AwsLcKeyFactory);
        let entropy = std::sync::Arc::new(SystemEntropy);
        let ports = ExternalProviderPorts { key_factory, entropy, workers: std::sync::Arc::new(NamedThreads) };
        let provider = |existing_arn| {
            let Settings { endpoint, region, .. } = service.settings();
            AwsProvider::new(
                "aws-pca-1",
                AwsSettings { endpoint, region, existing_arn, deletes_on_exit: false },
                &ports,
            )
        };
        let request = Fixture::new().request(KeyKind::EcP256, DAY * 3650);
        let request = RootRequest { now, subordinate_ttls: (DAY, DAY * 365), ..request };

        service.fail("ListCertificateAuthorities", service::Fault::Denied);
        let denied = provider(None).check_next_root(&request).await.unwrap_err().to_string();
        assert!(denied.contains("allow acm-pca:ListCertificateAuthorities"), "{denied}");
        service.heal();
        let plan = provider(None).check_next_root(&request).await.unwrap();
        assert!(plan.contains("not checked") && plan.contains("CreateCertificateAuthority"), "{plan}");
        assert_eq!(service.calls("CreateCertificateAuthority"), 0);

        let root = published(provider(None).create_root(request.clone()).await.unwrap());
        let arn = service.account().cas.keys().next().unwrap().clone();
        let existing = provider(Some(arn.clone()));
        existing.check_next_root(&request).await.unwrap();
        existing.check_cross_signing(&root).await.unwrap();

        service.account().cas.get_mut(&arn).unwrap().usage_mode = "SHORT_LIVED_CERTIFICATE";
        for refused in [
            existing.check_next_root(&request).await.unwrap_err(),
            existing.create_root(request.clone()).await.unwrap_err(),
            existing.check_cross_signing(&root).await.unwrap_err(),
        ] {
            assert!(refused.to_string().contains("short-lived certificate mode"), "{refused}");
        }
        existing.check_next_root(&RootRequest { subordinate_ttls: (DAY, DAY * 6), ..request }).await.unwrap();
    });
}
