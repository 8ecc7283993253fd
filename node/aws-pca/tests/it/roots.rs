//! Tests that a root is created exactly once, despite failures and concurrent requests.

use carrack_aws_pca::{AwsError, KeyAlgorithm, PrivateCa};

use crate::{
    alone::alone,
    certificates::{Facts, in_days},
    service::{Fault, Service},
};

async fn create_root(client: &PrivateCa) -> Result<String, AwsError> {
    client.create_root("mesh-1", KeyAlgorithm::EcP256, "mesh.example", in_days(3650)).await
}

#[test]
fn new_root_is_active_self_signed_and_has_no_path_length_limit() {
    alone("roots::new_root_is_active_self_signed_and_has_no_path_length_limit", &[], async || {
        let service = Service::start();
        let client = service.client().await;
        let arn = create_root(&client).await.unwrap();

        let certificate = client.certificate(&arn).await.unwrap();
        assert_eq!((certificate.key, certificate.chain_pem.as_str()), (KeyAlgorithm::EcP256, ""));
        let facts = Facts::of(&certificate.pem);
        assert!(facts.is_signed_by(&certificate.pem));
        assert_eq!((facts.path_length, facts.not_after), (None, in_days(3650)));
        assert!(facts.subject.contains("O=mesh.example"), "{}", facts.subject);

        let account = service.account();
        assert_eq!(account.cas[&arn].tags[0]["Key"], "carrack:name");
        assert_eq!(account.cas[&arn].tags[0]["Value"], "mesh-1");
    });
}

#[test]
fn interrupted_root_creation_resumes_without_a_duplicate() {
    const STEPS: [&str; 7] = [
        "ListCertificateAuthorities",
        "CreateCertificateAuthority",
        "DescribeCertificateAuthority",
        "GetCertificateAuthorityCsr",
        "IssueCertificate",
        "GetCertificate",
        "ImportCertificateAuthorityCertificate",
    ];
    alone("roots::interrupted_root_creation_resumes_without_a_duplicate", &[], async || {
        for step in STEPS {
            for fault in [Fault::Denied, Fault::ResponseLost] {
                let service = Service::start();
                let client = service.client().await;

                service.fail(step, fault);
                let interrupted = create_root(&client).await;
                // If only the response is lost, the client may still observe that the last step succeeded.
                assert!(interrupted.is_err() || matches!(fault, Fault::ResponseLost), "{step} was not called");

                service.heal();
                service.forget_tokens();
                let arn = create_root(&client).await.unwrap_or_else(|error| panic!("{step}, {fault:?}: {error}"));
                assert_eq!(create_root(&client).await.unwrap(), arn, "{step}, {fault:?}: {interrupted:?}");
                assert_eq!(service.account().cas.len(), 1, "{step}, {fault:?}: {interrupted:?}");
                assert_eq!(service.account().cas[&arn].status, "ACTIVE");
            }
        }
    });
}

#[test]
fn concurrent_creation_yields_one_root() {
    alone("roots::concurrent_creation_yields_one_root", &[], async || {
        let service = Service::start();
        let one = service.client().await;
        let other = service.client().await;
        let (one, other) = tokio::join!(create_root(&one), create_root(&other));
        assert_eq!(one.unwrap(), other.unwrap());
        assert_eq!(service.account().cas.len(), 1);
    });
}

#[test]
fn existing_intermediate_is_returned_with_its_chain() {
    alone("roots::existing_intermediate_is_returned_with_its_chain", &[], async || {
        let service = Service::start();
        let client = service.client().await;
        let arn = create_root(&client).await.unwrap();
        let chain = client.certificate(&arn).await.unwrap().pem;

        service.account().cas.get_mut(&arn).unwrap().chain = Some(chain.clone());
        assert_eq!(client.certificate(&arn).await.unwrap().chain_pem, chain);
    });
}

#[test]
fn other_names_and_other_trust_domains_have_other_roots() {
    alone("roots::other_names_and_other_trust_domains_have_other_roots", &[], async || {
        let service = Service::start();
        let client = service.client().await;
        let mut arns = Vec::new();
        for (name, trust_domain) in [("1", "a.example"), ("2", "a.example"), ("1", "b.example"), ("3", "a.example")] {
            arns.push(client.create_root(name, KeyAlgorithm::EcP384, trust_domain, in_days(30)).await.unwrap());
        }

        // The third lies on the second page.
        let again = client.create_root("1", KeyAlgorithm::EcP384, "b.example", in_days(30)).await.unwrap();
        assert_eq!(again, arns[2]);
        arns.dedup();
        assert_eq!((arns.len(), service.account().cas.len()), (4, 4));
    });
}

#[test]
fn disabled_root_is_not_replaced() {
    alone("roots::disabled_root_is_not_replaced", &[], async || {
        let service = Service::start();
        let client = service.client().await;
        let arn = create_root(&client).await.unwrap();
        service.account().cas.get_mut(&arn).unwrap().status = "DISABLED".into();

        let error = create_root(&client).await.unwrap_err().to_string();
        assert!(error.contains(&arn) && error.contains("is DISABLED") && error.contains("enable the CA"), "{error}");
        assert_eq!(service.account().cas.len(), 1);
    });
}
