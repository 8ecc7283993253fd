//! Envoy's secret discovery service (SDS): streams the caller's certificates and the trust bundles. This file has the
//! xDS protocol, and `resources` maps resource names to secrets.

mod resources;

use std::sync::Arc;

use async_stream::try_stream;
use carrack_authority::redacted::Redacted;
use carrack_base::{local_sockets::Caller, log};
use carrack_proto::{
    convert::envoy::pack_any,
    envoy_secrets::{DiscoveryRequest, DiscoveryResponse, Node, Secret, secret_discovery_service_server, value::Kind},
};
use tonic::{Request, Response, Status, Streaming};

use self::resources::Resources;
pub use self::resources::{ROOTS, ROOTS_BY_DOMAIN};
use super::{
    identities::{Identities, Identity},
    peer_caller,
};
use crate::rpcs::{RpcStream, rpcs};

const SECRET: &str = "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.Secret";
/// Maximum number of secrets that one stream may request.
const NAMES_MAX: usize = 64;

/// The key in Envoy's node metadata that selects plain roots (`true`) or Envoy's SPIFFE validator (`false`). SPIRE
/// reads the same key.
pub const DISABLE_SPIFFE_VALIDATION: &str = "disable_spiffe_cert_validation";

pub(super) struct Secrets(Arc<Identities>);

impl Secrets {
    pub(super) fn new(identities: Arc<Identities>) -> Self {
        Self(identities)
    }
}

/// Returns whether the node requests Envoy's SPIFFE validator, or `None` if its metadata does not specify that.
fn wants_spiffe_validator(node: &Node) -> Option<bool> {
    match node.metadata.as_ref()?.fields.get(DISABLE_SPIFFE_VALIDATION)?.kind.as_ref()? {
        Kind::BoolValue(is_disabled) => Some(!is_disabled),
        Kind::StringValue(text) => match text.to_ascii_lowercase().as_str() {
            "true" | "t" | "1" => Some(false),
            "false" | "f" | "0" => Some(true),
            _ => None,
        },
    }
}

fn response(secrets: &[Secret], version: u64) -> DiscoveryResponse {
    DiscoveryResponse {
        version_info: version.to_string(),
        resources: secrets.iter().map(|secret| pack_any(SECRET, secret)).collect(),
        type_url: SECRET.into(),
        nonce: version.to_string(),
    }
}

/// The state of one SDS stream after its first request.
struct Subscription {
    node: Node,
    names: Vec<String>,
    /// Whether the stream subscribes to every secret, because its first request named none. In a later request, an
    /// empty list of names unsubscribes.
    is_wildcard: bool,
    /// The version and nonce of the latest response.
    version: u64,
    /// Federated trust domains that are omitted until the next change, because the client rejected a response that
    /// contained their roots. Envoy keeps its previous secret after a rejection, so one unreadable root would otherwise
    /// block the local root rotation and every other bundle update.
    withheld: Vec<String>,
}

impl Subscription {
    /// Creates a subscription from a stream's first request. The request's nonce is ignored, because it can only come
    /// from an earlier stream. Versions continue from the client's version, so that the first response does not look
    /// like one that the client already has.
    fn new(first: DiscoveryRequest) -> Self {
        Self {
            node: first.node.unwrap_or_default(),
            is_wildcard: first.resource_names.is_empty(),
            names: first.resource_names,
            version: first.version_info.parse().unwrap_or(0),
            withheld: Vec::new(),
        }
    }

    fn resources<'a>(&self, identity: &'a Identity) -> Resources<'a> {
        Resources::new(identity, wants_spiffe_validator(&self.node), &self.withheld)
    }

    /// Updates the subscription from any request after the stream's first, and returns whether that request needs a
    /// response.
    fn update(&mut self, request: DiscoveryRequest, identity: &Identity) -> bool {
        if !request.response_nonce.is_empty() && request.response_nonce != self.version.to_string() {
            // The client has not seen the latest response yet, and repeats its names when it does.
            return false;
        }
        if request.resource_names != self.names {
            (self.names, self.is_wildcard) = (request.resource_names, false);
            return true;
        }
        let Some(error) = request.error_detail else { return false };
        // Envoy's message names the trust domain whose roots it cannot load. If it names none, any of them may be the
        // cause.
        let partners = self.resources(identity).partners_in(&self.names);
        let (named, others): (Vec<_>, Vec<_>) =
            partners.into_iter().partition(|partner| error.message.split_whitespace().any(|word| word == partner));
        let suspects = if named.is_empty() { others } else { named };
        self.withheld.extend_from_slice(&suspects);
        !suspects.is_empty()
    }

    /// Builds the next response. Returns `None` if the client has unsubscribed. Unknown secret names are an error only
    /// if all requested names are unknown.
    fn respond(&mut self, caller: &Caller, identity: &Identity) -> Result<Option<DiscoveryResponse>, Status> {
        let resources = self.resources(identity);
        let names = if self.is_wildcard { resources.all_names() } else { self.names.clone() };
        let (mut secrets, mut unknown) = (Vec::new(), None);
        for name in &names {
            if let Some(secret) = resources.get(name) {
                secrets.push(secret);
            } else if let Some(secret) = resources.deny_all_secret(name) {
                let name = Redacted::new(name);
                log::warn!(%caller, %name, "no root certificates are available for the requested trust domain, so \
                    Envoy will reject certificates from that domain");
                secrets.push(secret);
            } else {
                unknown = Some(resources.unknown(name));
            }
        }
        match unknown {
            Some(error) if secrets.is_empty() => return Err(error),
            Some(error) => {
                log::warn!(%caller, error = error.message(), "Envoy requested an unknown secret, which is omitted from \
                    the SDS response")
            }
            None if secrets.is_empty() => return Ok(None),
            None => {}
        }
        if self.is_outdated_bootstrap(identity) {
            log::warn!(
                %caller,
                "Envoy appears to use an outdated configuration from an earlier `carrack envoy bootstrap`, in \
                 which each upstream also accepts a service with the same name from a federated trust domain; \
                 regenerate the configuration and restart Envoy"
            );
        }
        self.version = self.version.wrapping_add(1);
        Ok(Some(response(&secrets, self.version)))
    }

    /// Returns whether the Envoy configuration looks like one that an older release generated. Those releases named the
    /// node after its service, set no metadata, and verified upstreams with [`ROOTS_BY_DOMAIN`]. A handwritten
    /// configuration can look the same, so the agent only warns.
    fn is_outdated_bootstrap(&self, identity: &Identity) -> bool {
        let Node { id, cluster, metadata } = &self.node;
        let is_service = identity.leaves.iter().filter_map(|leaf| leaf.service()).any(|name| name.as_str() == id);
        let looks_generated = is_service && id == cluster && metadata.is_none() && self.names == [ROOTS_BY_DOMAIN];
        looks_generated && !self.resources(identity).partners_in(&self.names).is_empty()
    }
}

fn check(asked: &DiscoveryRequest) -> Result<(), Status> {
    if !asked.type_url.is_empty() && asked.type_url != SECRET {
        return Err(Status::invalid_argument(format!("unsupported resource type; only {SECRET} is served")));
    }
    if asked.resource_names.len() > NAMES_MAX {
        return Err(Status::invalid_argument(format!(
            "the request names more than {NAMES_MAX} secrets, which is the limit for one stream"
        )));
    }
    Ok(())
}

impl secret_discovery_service_server::SecretDiscoveryService for Secrets {
    type StreamSecretsStream = RpcStream<DiscoveryResponse>;

    rpcs! {
        Secrets:
        stream_secrets(Streaming<DiscoveryRequest>) -> RpcStream<DiscoveryResponse>;
        fetch_secrets(DiscoveryRequest) -> DiscoveryResponse;
    }
}

impl Secrets {
    async fn stream_secrets(
        &self,
        request: Request<Streaming<DiscoveryRequest>>,
    ) -> Result<Response<RpcStream<DiscoveryResponse>>, Status> {
        let (identities, caller) = (self.0.clone(), peer_caller(&request)?);
        let mut requests = request.into_inner();
        let mut identity = identities.resolve(&caller).await?;
        Ok(Response::new(Box::pin(try_stream! {
            let mut subscription: Option<Subscription> = None;
            loop {
                let (request, renewed) = tokio::select! {
                    request = requests.message() => (Some(request), Ok(())),
                    renewed = identities.renew(&caller, &mut identity) => (None, renewed),
                };
                renewed?;
                if let Some(request) = request {
                    let Some(request) = request? else { break };
                    check(&request)?;
                    if let Some(error) = &request.error_detail {
                        let error = Redacted::new(&error.message);
                        log::error!(%caller, %error, "Envoy rejected an SDS secret and keeps using the previous one");
                    }
                    match &mut subscription {
                        Some(subscription) => if !subscription.update(request, &identity) {
                            continue;
                        },
                        None => subscription = Some(Subscription::new(request)),
                    }
                } else if let Some(subscription) = &mut subscription {
                    subscription.withheld.clear();
                }
                let Some(subscription) = &mut subscription else { continue };
                if let Some(response) = subscription.respond(&caller, &identity)? {
                    yield response;
                }
            }
        })))
    }

    async fn fetch_secrets(&self, request: Request<DiscoveryRequest>) -> Result<Response<DiscoveryResponse>, Status> {
        let caller = peer_caller(&request)?;
        let request = request.into_inner();
        check(&request)?;
        let identity = self.0.resolve(&caller).await?;
        let resources = Resources::new(&identity, request.node.as_ref().and_then(wants_spiffe_validator), &[]);
        let names = if request.resource_names.is_empty() { resources.all_names() } else { request.resource_names };
        let secrets = names.iter().map(|name| resources.get(name).ok_or_else(|| resources.unknown(name)));
        Ok(Response::new(response(&secrets.collect::<Result<Vec<_>, _>>()?, 1)))
    }
}
