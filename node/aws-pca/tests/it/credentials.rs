//! Tests of opening the client with missing credentials, a missing region or an insecure endpoint.

use std::net::TcpListener;

use carrack_aws_pca::{AwsError, PrivateCa, Settings};

use crate::{alone::alone, service::Service};

const NO_CREDENTIALS: [(&str, &str); 3] =
    [("AWS_ACCESS_KEY_ID", ""), ("AWS_SECRET_ACCESS_KEY", ""), ("AWS_SESSION_TOKEN", "")];

#[test]
fn without_credentials_the_error_says_how_to_give_them() {
    alone("credentials::without_credentials_the_error_says_how_to_give_them", &NO_CREDENTIALS, async || {
        let error = PrivateCa::open(&Service::start().settings()).await.unwrap_err();
        let text = error.to_string();
        assert!(matches!(error, AwsError::NoCredentials { .. }) && text.contains("attach an IAM role"), "{text}");
        assert!(text.contains("Environment: ") && text.contains("Ec2InstanceMetadata: "), "{text}");
    });
}

#[test]
fn unresponsive_metadata_service_times_out() {
    // This listener never responds.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let metadata_url = format!("http://{}", silent.local_addr().unwrap());
    let metadata_variables =
        [("AWS_EC2_METADATA_SERVICE_ENDPOINT", metadata_url.as_str()), ("AWS_EC2_METADATA_DISABLED", "false")];
    let changes = [NO_CREDENTIALS.as_slice(), &metadata_variables].concat();

    alone("credentials::unresponsive_metadata_service_times_out", &changes, async || {
        let error = PrivateCa::open(&Service::start().settings()).await.unwrap_err();
        assert!(matches!(error, AwsError::NoCredentials { .. }), "{error}");
    });
}

#[test]
fn without_a_region_the_error_says_where_to_set_it() {
    alone("credentials::without_a_region_the_error_says_where_to_set_it", &[], async || {
        let error = PrivateCa::open(&Settings::default()).await.unwrap_err();
        assert!(matches!(error, AwsError::NoRegion), "{error}");
    });
}

#[test]
fn remote_plaintext_endpoint_is_rejected() {
    alone("credentials::remote_plaintext_endpoint_is_rejected", &[], async || {
        let endpoint = Some("http://acm-pca.example".into());
        let settings = Settings { endpoint, region: Some("eu-central-1".into()), ..Settings::default() };
        let error = PrivateCa::open(&settings).await.unwrap_err();
        assert!(matches!(error, AwsError::InsecureEndpoint), "{error}");
    });
}

#[test]
fn a_loopback_endpoint_is_never_reached_through_a_proxy() {
    let proxy = Service::start();
    let url = proxy.settings().endpoint.unwrap();
    let variables = ["HTTP_PROXY", "http_proxy", "ALL_PROXY"].map(|name| (name, url.as_str()));

    alone("credentials::a_loopback_endpoint_is_never_reached_through_a_proxy", &variables, async || {
        let service = Service::start();
        service.client().await.check_access("root", "mesh.example").await.unwrap();
        assert_eq!(service.calls("ListCertificateAuthorities"), 1);
    });
    assert_eq!(proxy.calls("ListCertificateAuthorities"), 0);
}
