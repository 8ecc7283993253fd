//! Making a root: once, whatever happens on the way.

use carrack_aws_pca::{AwsError, KeyAlgorithm, PrivateCa};

use crate::{
    alone::alone,
    certificates::{Facts, in_days},
    service::{Fault, Service},
};

async fn make(client: &PrivateCa) -> Result<String, AwsError> {
    client.create_root("mesh-1", KeyAlgorithm::EcP256, "mesh.example", in_days(3650)).await
}

#[test]
fn a_new_root_is_active_signs_itself_and_has_a_path_length_for_nobody() {
    alone("roots::a_new_root_is_active_signs_itself_and_has_a_path_length_for_nobody", &[], async || {
        let service = Service::start();
        let client = service.client().await;
        let arn = make(&client).await.unwrap();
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
fn a_root_that_was_begun_is_finished_and_none_is_made_twice() {
    const STEPS: [&str; 7] = [
        "ListCertificateAuthorities",
        "CreateCertificateAuthority",
        "DescribeCertificateAuthority",
        "GetCertificateAuthorityCsr",
        "IssueCertificate",
        "GetCertificate",
        "ImportCertificateAuthorityCertificate",
    ];
    alone("roots::a_root_that_was_begun_is_finished_and_none_is_made_twice", &[], async || {
        for step in STEPS {
            for fault in [Fault::Denied, Fault::AnswerIsLost] {
                let service = Service::start();
                let client = service.client().await;
                service.fail(step, fault);
                let broken_off = make(&client).await;
                // Where only the answer is lost, the client may see that the last step was taken.
                assert!(broken_off.is_err() || matches!(fault, Fault::AnswerIsLost), "{step} was not asked for");
                service.heal();
                service.forget_tokens();
                let arn = make(&client).await.unwrap_or_else(|error| panic!("{step}, {fault:?}: {error}"));
                assert_eq!(make(&client).await.unwrap(), arn, "{step}, {fault:?}: {broken_off:?}");
                assert_eq!(service.account().cas.len(), 1, "{step}, {fault:?}: {broken_off:?}");
                assert_eq!(service.account().cas[&arn].status, "ACTIVE");
            }
        }
    });
}

#[test]
fn two_servers_that_make_the_same_root_make_one() {
    alone("roots::two_servers_that_make_the_same_root_make_one", &[], async || {
        let service = Service::start();
        let (one, other) = (service.client().await, service.client().await);
        let (one, other) = tokio::join!(make(&one), make(&other));
        assert_eq!(one.unwrap(), other.unwrap());
        assert_eq!(service.account().cas.len(), 1);
    });
}

#[test]
fn an_intermediate_of_the_operators_own_comes_with_those_above_it() {
    alone("roots::an_intermediate_of_the_operators_own_comes_with_those_above_it", &[], async || {
        let service = Service::start();
        let client = service.client().await;
        let arn = make(&client).await.unwrap();
        let above = client.certificate(&arn).await.unwrap().pem;
        service.account().cas.get_mut(&arn).unwrap().chain = Some(above.clone());
        assert_eq!(client.certificate(&arn).await.unwrap().chain_pem, above);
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
fn a_root_that_somebody_disabled_is_not_replaced() {
    alone("roots::a_root_that_somebody_disabled_is_not_replaced", &[], async || {
        let service = Service::start();
        let client = service.client().await;
        let arn = make(&client).await.unwrap();
        service.account().cas.get_mut(&arn).unwrap().status = "DISABLED".into();
        let error = make(&client).await.unwrap_err().to_string();
        assert!(error.contains(&arn) && error.contains("is DISABLED") && error.contains("enable the CA"), "{error}");
        assert_eq!(service.account().cas.len(), 1);
    });
}
