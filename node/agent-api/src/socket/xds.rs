//! The requests and responses that Envoy's discovery services (xDS) have in common.

use carrack_proto::envoy_secrets::{Any, DiscoveryRequest, DiscoveryResponse};
use tonic::Status;

/// Maximum number of resources that one stream may request.
pub(super) const NAMES_MAX: usize = 64;

/// The type of resource that a discovery service serves.
pub(super) struct ResourceType {
    pub(super) url: &'static str,
    /// The noun for error messages.
    pub(super) plural: &'static str,
}

impl ResourceType {
    pub(super) fn check(&self, request: &DiscoveryRequest) -> Result<(), Status> {
        let Self { url, plural } = *self;

        if !request.type_url.is_empty() && request.type_url != url {
            return Err(Status::invalid_argument(format!("unsupported resource type; only {url} is served")));
        }
        if request.resource_names.len() > NAMES_MAX {
            return Err(Status::invalid_argument(format!(
                "the request names more than {NAMES_MAX} {plural}, which is the limit for one stream"
            )));
        }
        Ok(())
    }

    /// Builds a response whose nonce equals its version.
    pub(super) fn response(&self, resources: Vec<Any>, version: u64) -> DiscoveryResponse {
        DiscoveryResponse {
            version_info: version.to_string(),
            resources,
            type_url: self.url.into(),
            nonce: version.to_string(),
        }
    }
}
