//! Tests of the error messages for failed AWS requests.

use carrack_aws_pca::{AwsError, KeyAlgorithm, PathLength, PrivateCa};

use crate::{
    alone::{KEY_ID, SECRET, SESSION_TOKEN, alone},
    certificates::{csr, in_days},
    service::{Fault, Service},
};

async fn with_root() -> (Service, PrivateCa, String) {
    let service = Service::start();
    let client = service.client().await;
    let arn = client
        .create_root("r", KeyAlgorithm::EcP256, "a.example", in_days(100))
        .await
        .expect("failed to create a root");
    (service, client, arn)
}

fn expect_no_credentials(text: &str) {
    for secret in [KEY_ID, SECRET, SESSION_TOKEN] {
        assert!(!text.contains(secret), "{text}");
    }
}

#[test]
fn a_denied_request_names_the_ca_and_the_missing_iam_action() {
    alone("errors::a_denied_request_names_the_ca_and_the_missing_iam_action", &[], async || {
        let (service, client, arn) = with_root().await;
        service.fail("IssueCertificate", Fault::Denied);

        let csr = csr("issuer", "spiffe://a.example");
        let error = client.sign(&arn, &csr, PathLength::Zero, None, in_days(9), "issuer").await.unwrap_err();
        let text = error.to_string();
        for part in ["IssueCertificate", &arn, "AccessDeniedException", "allow acm-pca:IssueCertificate"] {
            assert!(text.contains(part), "`{part}` is missing: {text}");
        }
        expect_no_credentials(&format!("{error:?} {client:?}"));
    });
}

#[test]
fn credentials_echoed_by_aws_are_redacted() {
    alone("errors::credentials_echoed_by_aws_are_redacted", &[], async || {
        let (service, client, arn) = with_root().await;
        for fault in [Fault::BadSignature, Fault::Garbage, Fault::ResponseLost] {
            service.fail("*", fault);
            let error = client.certificate(&arn).await.unwrap_err();
            expect_no_credentials(&format!("{error} {error:?}"));
        }
    });
}

#[test]
fn throttled_requests_are_retried_a_bounded_number_of_times() {
    alone("errors::throttled_requests_are_retried_a_bounded_number_of_times", &[], async || {
        let (service, client, arn) = with_root().await;
        let before = service.calls("DescribeCertificateAuthority");
        service.fail("DescribeCertificateAuthority", Fault::Throttled(2));
        client.certificate(&arn).await.unwrap();
        assert_eq!(service.calls("DescribeCertificateAuthority") - before, 3);

        service.fail("DescribeCertificateAuthority", Fault::Throttled(u32::MAX));
        let error = client.certificate(&arn).await.unwrap_err().to_string();
        assert!(error.contains("ThrottlingException") && error.contains("retry later"), "{error}");
    });
}

#[test]
fn unresponsive_service_times_out() {
    alone("errors::unresponsive_service_times_out", &[], async || {
        let (service, client, arn) = with_root().await;
        service.fail("*", Fault::Hangs);

        // The paused clock jumps to the next timeout. Without a timeout, the test would hang.
        tokio::time::pause();
        let error = client.certificate(&arn).await.unwrap_err();
        assert!(matches!(&error, AwsError::NoResponse { about, .. } if *about == arn), "{error}");
    });
}

#[test]
fn malformed_responses_are_errors() {
    alone("errors::malformed_responses_are_errors", &[], async || {
        let (service, client, arn) = with_root().await;
        service.fail("GetCertificateAuthorityCertificate", Fault::Empty);
        let error = client.certificate(&arn).await.unwrap_err();
        assert!(matches!(error, AwsError::InvalidResponse { .. }), "{error}");

        service.fail("*", Fault::Garbage);
        let error = client.certificate(&arn).await.unwrap_err();
        assert!(matches!(error, AwsError::NoResponse { .. }), "{error}");
    });
}

#[test]
fn missing_or_disabled_ca_is_reported_with_advice() {
    alone("errors::missing_or_disabled_ca_is_reported_with_advice", &[], async || {
        let (service, client, arn) = with_root().await;
        let error = client.certificate("arn:aws:acm-pca:eu-central-1:1:certificate-authority/none").await.unwrap_err();
        let text = error.to_string();
        assert!(text.contains("ResourceNotFoundException") && text.contains("check the ARN and the region"), "{text}");

        service.account().cas.get_mut(&arn).unwrap().status = "DISABLED".into();
        let error = client.certificate(&arn).await.unwrap_err().to_string();
        assert!(error.contains("is DISABLED, but it must be ACTIVE"), "{error}");
    });
}
