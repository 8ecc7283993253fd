//! The operations of AWS Private CA that the client uses, on the CAs of one account.

use std::collections::BTreeMap;

use axum::{
    http::{StatusCode, header::CONTENT_TYPE},
    response::{IntoResponse, Response},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};

use super::authority::Authority;

/// AWS' code and message.
type Refusal = (&'static str, String);

/// The CAs of an account.
#[derive(Default)]
pub(crate) struct Account {
    pub(crate) cas: BTreeMap<String, Authority>,
    /// Maps a CA's ARN (or `root`) and an idempotency token to the ARN that was created.
    tokens: BTreeMap<(String, String), String>,
}

/// How many CAs are on a page: few, so that there are several.
const PAGE: usize = 2;

impl Account {
    pub(super) fn forget_tokens(&mut self) {
        self.tokens.clear();
    }

    pub(super) fn handle(&mut self, operation: &str, request: &Value) -> Response {
        let result = match operation {
            "CreateCertificateAuthority" => self.create(request),
            "ListCertificateAuthorities" => self.list(request),
            "IssueCertificate" => self.issue(request),
            _ => self.ca(request).and_then(|ca| handle_ca_operation(ca, operation, request)),
        };
        match result {
            Ok(value) => ([(CONTENT_TYPE, "application/x-amz-json-1.1")], value.to_string()).into_response(),
            Err((code, message)) => refusal(code, &message),
        }
    }

    fn ca(&mut self, request: &Value) -> Result<&mut Authority, Refusal> {
        let arn = text(request, "CertificateAuthorityArn");
        let ca = self.cas.get_mut(arn);
        ca.ok_or_else(|| ("ResourceNotFoundException", format!("Could not find Certificate Authority {arn}")))
    }

    fn create(&mut self, request: &Value) -> Result<Value, Refusal> {
        assert_eq!(text(request, "CertificateAuthorityType"), "ROOT");
        let key = ("root".to_owned(), text(request, "IdempotencyToken").to_owned());
        let id = self.cas.len() + 1;
        let new_arn = || format!("arn:aws:acm-pca:eu-central-1:123456789012:certificate-authority/{id}");
        let arn = self.tokens.entry(key).or_insert_with(new_arn).clone();

        let configuration = &request["CertificateAuthorityConfiguration"];
        self.cas.entry(arn.clone()).or_insert_with(|| Authority::new(&arn, configuration, &request["Tags"]));
        Ok(json!({ "CertificateAuthorityArn": arn }))
    }

    fn list(&mut self, request: &Value) -> Result<Value, Refusal> {
        let begin = request["NextToken"].as_str().map_or(0, |token| token.parse().expect("invalid page token"));
        let page: Vec<_> = self.cas.values().skip(begin).take(PAGE).map(Authority::description).collect();
        let next = (begin + PAGE < self.cas.len()).then(|| (begin + PAGE).to_string());
        Ok(json!({ "CertificateAuthorities": page, "NextToken": next }))
    }

    fn issue(&mut self, request: &Value) -> Result<Value, Refusal> {
        let arn = text(request, "CertificateAuthorityArn").to_owned();
        let key = (arn.clone(), text(request, "IdempotencyToken").to_owned());
        if let Some(existing) = self.tokens.get(&key) {
            return Ok(json!({ "CertificateArn": existing }));
        }

        let certificate = self.ca(request)?.issue(request, &blob(request, "Csr"))?;
        self.tokens.insert(key, certificate.clone());
        Ok(json!({ "CertificateArn": certificate }))
    }
}

fn handle_ca_operation(ca: &mut Authority, operation: &str, request: &Value) -> Result<Value, Refusal> {
    match operation {
        "DescribeCertificateAuthority" => {
            let description = ca.description();
            ca.finish_creation();
            Ok(json!({ "CertificateAuthority": description }))
        }
        "GetCertificateAuthorityCsr" => Ok(json!({ "Csr": ca.csr() })),
        "GetCertificateAuthorityCertificate" => {
            let certificate = ca.certificate.as_ref().ok_or(("InvalidStateException", "it has none".to_owned()))?;
            Ok(json!({ "Certificate": certificate, "CertificateChain": ca.chain }))
        }
        "GetCertificate" => ca.issued(text(request, "CertificateArn")).map(|pem| json!({ "Certificate": pem })),
        "ImportCertificateAuthorityCertificate" => ca.import(blob(request, "Certificate")).map(|()| json!({})),
        "UpdateCertificateAuthority" => {
            ca.status = text(request, "Status").into();
            Ok(json!({}))
        }
        "DeleteCertificateAuthority" => ca.delete(&request["PermanentDeletionTimeInDays"]).map(|()| json!({})),
        other => Err(("UnknownOperationException", other.to_owned())),
    }
}

fn text<'a>(request: &'a Value, field: &str) -> &'a str {
    request[field].as_str().unwrap_or_default()
}

fn blob(request: &Value, field: &str) -> String {
    let bytes = STANDARD.decode(text(request, field)).expect("the SDK sends base64");
    String::from_utf8(bytes).expect("PEM is text")
}

/// A refusal as AWS writes it.
pub(super) fn refusal(code: &str, message: &str) -> Response {
    let body = json!({ "__type": code, "message": message }).to_string();
    (StatusCode::BAD_REQUEST, [(CONTENT_TYPE, "application/x-amz-json-1.1")], body).into_response()
}
