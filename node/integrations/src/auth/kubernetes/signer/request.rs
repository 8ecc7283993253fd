//! Parses a PodCertificateRequest of any supported API version, and renders its status.

use std::{collections::BTreeMap, time::Duration};

use base64::{Engine, engine::general_purpose::STANDARD};
use carrack_authority::{
    issuance::Issuance,
    key::PublicKey,
    text::redacted::Redacted,
    time::Timestamp,
    x509::csr::{CsrError, verify_stub},
};
use serde::Deserialize;
use serde_json::{Value, json};

use super::RequestKey;
use crate::auth::kubernetes::{
    BoundPod, KubernetesError,
    account::{Account, is_object_name},
};

/// The default of `maxExpirationSeconds`.
const LIFETIME_SECONDS: u64 = 86_400;
/// Kubernetes limits the message of a condition to 32 KiB.
const MESSAGE_BYTES_MAX: usize = 4096;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Spec {
    pod_name: String,
    #[serde(rename = "podUID")]
    pod_uid: String,
    service_account_name: String,
    #[serde(rename = "serviceAccountUID")]
    service_account_uid: String,
    node_name: String,
    max_expiration_seconds: Option<u64>,
    /// Up to `v1beta1`. The API server has verified the proof of possession.
    pkix_public_key: Option<String>,
    /// From `v1beta1` in Kubernetes 1.36.
    #[serde(rename = "stubPKCS10Request")]
    stub: Option<String>,
    unverified_user_annotations: Option<BTreeMap<String, String>>,
}

/// A PodCertificateRequest that is still pending.
pub struct PodRequest {
    pub account: Account,
    pub pod: BoundPod,
    pub(super) path: String,
    spec: Spec,
    object: Value,
}

/// The result to write to a request's status. The kubelet does not retry after a denial.
pub enum Decision {
    Issued { issuance: Box<Issuance>, chain: String },
    Denied(Denial),
}

pub struct Denial {
    /// The machine-readable reason of the `Denied` condition.
    pub reason: &'static str,
    pub message: String,
}

impl Denial {
    pub fn new(reason: &'static str, message: impl ToString) -> Self {
        let mut message = message.to_string();
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        Self { reason, message }
    }
}

impl PodRequest {
    pub(super) fn parse(key: &RequestKey, object: Value) -> Result<Self, KubernetesError> {
        let invalid = |reason: &str| {
            KubernetesError::Unavailable(format!("the API server returned an invalid request: {reason}"))
        };

        let mut spec = Spec::deserialize(&object["spec"]).map_err(|error| invalid(&error.to_string()))?;
        for encoded in [&mut spec.stub, &mut spec.pkix_public_key] {
            encoded.take_if(|text| text.is_empty());
        }

        let account = Account::new(&key.namespace, &spec.service_account_name, &spec.service_account_uid);
        let account = account.filter(|_| is_object_name(&spec.pod_name));
        let account = account.ok_or_else(|| invalid("the name of the pod or service account is malformed"))?;

        let pod = BoundPod { pod: spec.pod_name.clone(), pod_uid: spec.pod_uid.clone(), node: spec.node_name.clone() };
        Ok(Self { account, pod, path: key.path(), spec, object })
    }

    pub(super) const fn has_key(&self) -> bool {
        self.spec.stub.is_some() || self.spec.pkix_public_key.is_some()
    }

    /// Returns the UID of the request, which differs if it is created again under the same name.
    pub fn uid(&self) -> &str {
        self.object["metadata"]["uid"].as_str().unwrap_or_default()
    }

    pub fn lifetime_max(&self) -> Duration {
        Duration::from_secs(self.spec.max_expiration_seconds.unwrap_or(LIFETIME_SECONDS))
    }

    /// Checks the parts of the request that the pod's author controls, and returns the key to certify.
    pub fn validate(&self) -> Result<PublicKey, Denial> {
        if let Some((name, _)) = self.spec.unverified_user_annotations.iter().flatten().next() {
            let message = format!("carrack supports no userAnnotations; remove {}", Redacted::new(name));
            return Err(Denial::new("InvalidUnverifiedUserAnnotations", message));
        }

        let decode = |text| STANDARD.decode(text).map_err(|error| Denial::new("InvalidRequest", error));
        let key = match (&self.spec.stub, &self.spec.pkix_public_key) {
            (Some(stub), _) => verify_stub(&decode(stub)?),
            (None, Some(key)) => PublicKey::from_spki(&decode(key)?).map_err(CsrError::Key),
            (None, None) => return Err(Denial::new("InvalidRequest", "the request has no public key")),
        };

        key.map_err(|error| match error {
            CsrError::Key(error) => Denial::new("UnsupportedKeyType", format!("{error}; use keyType ECDSAP256")),
            error => Denial::new("InvalidRequest", error),
        })
    }

    pub(super) fn with_status(&self, decision: &Decision, now: Timestamp) -> Value {
        let conditions = |kind: &str, reason: &str, message: &str| {
            let now = now.floor_to_second().to_string();
            json!([{ "type": kind, "status": "True", "reason": reason, "message": message, "lastTransitionTime": now }])
        };

        let mut object = self.object.clone();
        object["status"] = match decision {
            Decision::Denied(Denial { reason, message }) => {
                json!({ "conditions": conditions("Denied", reason, message) })
            }
            Decision::Issued { issuance, chain } => json!({
                "conditions": conditions("Issued", "Issued", &format!("{}, serial {}", issuance.identity, issuance.serial)),
                "certificateChain": chain,
                "notBefore": issuance.not_before.to_string(),
                "beginRefreshAt": issuance.pod_refresh_at().to_string(),
                "notAfter": issuance.not_after.to_string(),
            }),
        };
        object
    }
}
