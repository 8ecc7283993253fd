//! The settings of a `kubernetes` auth method: those of Consul, plus a few extensions. The reviewer token is already
//! sealed when it is stored in them.

use std::{collections::BTreeMap, net::Ipv6Addr, time::Duration};

use carrack_authority::spiffe::DEFAULT_NAMESPACE;
use carrack_keys::sealed_text::SealedText;
use reqwest::Url;
use serde::{Deserialize, Serialize};

use crate::auth::endpoint::UrlError;

/// Default time that a login may wait for Kubernetes.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The settings of a `kubernetes` auth method, stored as JSON with Consul's field names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// The API server, as a host, host:port or URL. If `None`, the in-cluster address of this server's pod is used.
    #[serde(rename = "Host", skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// The API server's CA, exactly as it was provided. If `None`, the system trust store is used, or the pod's CA if
    /// `host` is also unset.
    #[serde(rename = "CACert", skip_serializing_if = "Option::is_none")]
    pub ca: Option<String>,
    /// The reviewer token. If `None`, the token comes from `token_file`, or from the pod if `host` is also unset.
    #[serde(rename = "ServiceAccountJWT", skip_serializing_if = "Option::is_none")]
    pub token: Option<SealedText>,
    /// The path of a file on each server that contains the reviewer token.
    #[serde(rename = "ServiceAccountJWTFile", skip_serializing_if = "Option::is_none")]
    pub token_file: Option<String>,
    /// The accepted audiences of a login token. If empty, the token must be valid for the API server itself.
    #[serde(rename = "BoundAudiences", skip_serializing_if = "Vec::is_empty")]
    pub audiences: Vec<String>,
    /// Whether an annotation on the service account may set the service name.
    #[serde(rename = "AllowServiceNameAnnotation", skip_serializing_if = "std::ops::Not::not")]
    pub allows_annotation: bool,
    /// Whether each Kubernetes namespace maps to a carrack namespace, in which its logins create their tokens.
    #[serde(rename = "MapNamespaces", skip_serializing_if = "std::ops::Not::not")]
    pub maps_namespaces: bool,
    /// The prefix of the mapped namespace names.
    #[serde(rename = "ConsulNamespacePrefix", skip_serializing_if = "String::is_empty")]
    pub namespace_prefix: String,
    /// Explicit mappings from Kubernetes namespaces to carrack namespaces. They override the prefix.
    #[serde(rename = "ConsulNamespaceOverrides", skip_serializing_if = "BTreeMap::is_empty")]
    pub namespace_overrides: BTreeMap<String, String>,
    /// The Kubernetes namespaces in which the server CA is published for pods.
    #[serde(rename = "PublishServerCATo", skip_serializing_if = "Vec::is_empty")]
    pub server_ca_namespaces: Vec<String>,
    /// The signer whose PodCertificateRequests the leader answers.
    #[serde(rename = "SignerName", skip_serializing_if = "Option::is_none")]
    pub signer: Option<String>,
    /// The service accounts (`namespace/name`) of the agents that may log in the pods of their nodes.
    #[serde(rename = "NodeAgentAccounts", skip_serializing_if = "Vec::is_empty")]
    pub node_agent_accounts: Vec<String>,
    /// The time that a login may wait for Kubernetes, in seconds.
    #[serde(rename = "Timeout", skip_serializing_if = "Option::is_none")]
    pub timeout_seconds: Option<u64>,
}

/// The stored settings of an auth method cannot be deserialized.
#[derive(Debug, thiserror::Error)]
#[error("the stored settings cannot be read: {0}")]
pub struct StoredSettingsError(serde_json::Error);

impl Settings {
    /// Parses stored settings.
    pub fn from_stored(config: &str) -> Result<Self, StoredSettingsError> {
        serde_json::from_str(config).map_err(StoredSettingsError)
    }

    /// Returns the carrack namespace that a Kubernetes namespace maps to.
    pub fn namespace(&self, kubernetes_namespace: &str) -> String {
        if !self.maps_namespaces {
            return DEFAULT_NAMESPACE.into();
        }

        match self.namespace_overrides.get(kubernetes_namespace).map(String::as_str) {
            // As in Consul, an empty override selects the auth method's own namespace.
            Some("") => DEFAULT_NAMESPACE.into(),
            Some(name) => name.into(),
            None => format!("{}{kubernetes_namespace}", self.namespace_prefix),
        }
    }

    /// Returns the time that a login may wait for Kubernetes.
    pub fn timeout(&self) -> Duration {
        self.timeout_seconds.map_or(TIMEOUT, Duration::from_secs)
    }
}

/// The address of an API server is invalid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum HostError {
    #[error("the address is not a valid host, host:port or URL: {error}")]
    Malformed { error: UrlError },
    #[error(
        "the API server address must be a host, host:port or URL such as https://10.0.0.1:6443, without \
         credentials, query or fragment"
    )]
    NotBaseUrl,
}

/// Returns the base URL of an API server that is given as a host, host:port or URL.
pub fn base_url(host: &str) -> Result<String, HostError> {
    let text = host.trim();
    let text = match text {
        _ if text.contains("://") => text.to_owned(),
        _ if text.parse::<Ipv6Addr>().is_ok() => format!("https://[{text}]"),
        _ => format!("https://{text}"),
    };

    let url = Url::parse(&text).map_err(|error| HostError::Malformed { error })?;
    let has_extra_parts =
        !url.username().is_empty() || url.password().is_some() || url.query().or(url.fragment()).is_some();
    if url.host_str().is_none() || has_extra_parts {
        return Err(HostError::NotBaseUrl);
    }

    Ok(text.trim_end_matches('/').into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn api_server_address_is_a_host_a_host_and_port_or_a_url() {
        for (host, url) in [
            ("10.0.0.1", "https://10.0.0.1"),
            ("kubernetes.default.svc:443", "https://kubernetes.default.svc:443"),
            ("fd00::1", "https://[fd00::1]"),
            ("[fd00::1]:6443", "https://[fd00::1]:6443"),
            (" https://k8s.example:6443/\n", "https://k8s.example:6443"),
            ("https://rancher.example/k8s/clusters/c-1/", "https://rancher.example/k8s/clusters/c-1"),
        ] {
            assert_eq!(base_url(host).as_deref(), Ok(url));
        }

        for bad in ["", "https://", "https://a:b@k8s", "https://k8s/?x=1", "k8s/#x", "a b", "k8s:port"] {
            assert!(base_url(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn namespaces_are_mapped_by_their_overrides_then_by_the_prefix() {
        let overrides =
            [("kube-system".to_owned(), "platform".to_owned()), ("legacy".to_owned(), String::new())].into();
        let mapped = Settings {
            maps_namespaces: true,
            namespace_prefix: "k8s-".into(),
            namespace_overrides: overrides,
            ..Settings::default()
        };

        assert_eq!(
            ["shop", "kube-system"].map(|kubernetes_namespace| mapped.namespace(kubernetes_namespace)),
            ["k8s-shop", "platform"]
        );
        assert_eq!(mapped.namespace("legacy"), "default");
        assert_eq!(Settings::default().namespace("shop"), "default");
    }

    #[test]
    fn settings_are_stored_with_consul_field_names() {
        let settings = Settings { host: Some("k8s".into()), allows_annotation: true, ..Settings::default() };

        let stored = serde_json::to_string(&settings).unwrap();
        assert_eq!(stored, r#"{"Host":"k8s","AllowServiceNameAnnotation":true}"#);
        assert_eq!(Settings::from_stored(&stored).unwrap(), settings);
        assert_eq!(Settings::from_stored("{}").unwrap(), Settings::default());
    }
}
