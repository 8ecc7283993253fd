//! Envoy's secret discovery service (SDS): streams the caller's certificates and the trust bundles. This file has the
//! xDS protocol, and `resources` maps resource names to secrets.
//!
//! Start reading at `Secrets::stream_secrets`. A stream's first request creates a `Subscription`. A later request
//! changes the resource names, or acknowledges or rejects the latest response. The agent also sends a response whenever
//! the caller's identity or the CRLs change.

mod resources;

use std::{future::pending, sync::Arc, time::Duration};

use async_stream::try_stream;
use carrack_authority::text::redacted::Redacted;
use carrack_base::{
    crl_subscriptions::{CrlSet, CrlSubscription, CrlSubscriptions},
    local_sockets::Caller,
    log,
};
use carrack_http::{implement_rpcs, rpcs::RpcStream};
use carrack_proto::{
    convert::envoy::pack_any,
    envoy_secrets::{DiscoveryRequest, DiscoveryResponse, Node, Secret, secret_discovery_service_server, value::Kind},
};
use futures::{StreamExt, stream};
use tokio::time::timeout;
use tonic::{Request, Response, Status, Streaming};

pub use self::resources::{ROOTS, ROOTS_BY_DOMAIN};
use self::resources::{Resources, is_trust_bundle};
use super::{
    identities::{Identities, Identity},
    peer_caller,
    xds::ResourceType,
};

const SECRET: ResourceType =
    ResourceType { url: "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.Secret", plural: "secrets" };
/// How long the agent waits for the first request of a caller without a certificate, before it refuses the stream.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// The key in Envoy's node metadata that selects plain roots (`true`) or Envoy's SPIFFE validator (`false`). SPIRE
/// reads the same key.
pub const DISABLE_SPIFFE_VALIDATION: &str = "disable_spiffe_cert_validation";
/// The key in Envoy's node metadata that subscribes to CRLs.
pub const ENFORCES_CRLS: &str = "carrack_crl";
/// Marks the version of a response with CRLs. Envoy repeats its version to a restarted agent, which thereby learns that
/// Envoy already enforces CRLs.
const CRL_VERSION_SUFFIX: &str = "+crl";

pub(super) struct Secrets(Arc<Identities>);

impl Secrets {
    pub(super) fn new(identities: Arc<Identities>) -> Self {
        Self(identities)
    }
}

/// Returns whether the node requests Envoy's SPIFFE validator, or `None` if its metadata does not specify that.
fn wants_spiffe_validator(node: &Node) -> Option<bool> {
    metadata_flag(node, DISABLE_SPIFFE_VALIDATION).map(|is_disabled| !is_disabled)
}

fn wants_crls(node: &Node) -> bool {
    metadata_flag(node, ENFORCES_CRLS) == Some(true)
}

fn metadata_flag(node: &Node, key: &str) -> Option<bool> {
    match node.metadata.as_ref()?.fields.get(key)?.kind.as_ref()? {
        Kind::BoolValue(value) => Some(*value),
        Kind::StringValue(text) => match text.to_ascii_lowercase().as_str() {
            "true" | "t" | "1" => Some(true),
            "false" | "f" | "0" => Some(false),
            _ => None,
        },
    }
}

fn response(secrets: &[Secret], version: u64) -> DiscoveryResponse {
    SECRET.response(secrets.iter().map(|secret| pack_any(SECRET.url, secret)).collect(), version)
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
    was_enforcing_crls: bool,
    has_had_leaf: bool,
    crls: Option<CrlSubscription>,
    /// The CRLs in the latest response.
    sent_crls: Option<Arc<CrlSet>>,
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
            version: first.version_info.trim_end_matches(CRL_VERSION_SUFFIX).parse().unwrap_or(0),
            withheld: Vec::new(),
            was_enforcing_crls: first.version_info.ends_with(CRL_VERSION_SUFFIX),
            has_had_leaf: false,
            crls: None,
            sent_crls: None,
        }
    }

    /// Returns whether the client has received roots before. Envoy keeps them after an error, so such a stream
    /// continues while the caller has no certificate. The Workload API also serves roots to every caller.
    fn updates_roots(&self) -> bool {
        self.version > 0 && self.names.iter().any(|name| is_trust_bundle(name))
    }

    fn resources<'a>(&self, identity: &'a Identity) -> Resources<'a> {
        Resources::new(identity, wants_spiffe_validator(&self.node), &self.withheld)
    }

    /// Selects the CRLs for the next response. If the servers refuse the subscriber, the response has none. If they
    /// have not decided, the stream fails, because Envoy would otherwise accept revoked certificates.
    async fn select_crls(
        &mut self,
        subscriptions: &CrlSubscriptions,
        caller: &Caller,
        identity: &Identity,
    ) -> Result<(), Status> {
        let has_roots =
            || self.is_wildcard || self.names.iter().any(|name| self.resources(identity).has_own_roots(name));
        let leaf = identity.leaves.first();
        let can_subscribe = leaf.is_some() || self.was_enforcing_crls;
        if !(can_subscribe && wants_crls(&self.node) && has_roots()) {
            self.crls = None;
            self.sent_crls = None;
            return Ok(());
        }

        // A subscriber is named after its service, so it registers with the servers only once it has a certificate.
        if leaf.is_some() && !self.has_had_leaf {
            self.crls = None;
            self.has_had_leaf = true;
        }

        // The caller chooses no part of the name, so it cannot use up the agent's quota of subscribers.
        let service = leaf.and_then(|leaf| leaf.service()).map_or("", |service| service.as_str());
        let name = format!("envoy:{service}:uid{}", caller.uid);
        let crls = self.crls.get_or_insert_with(|| subscriptions.subscribe(&name, self.was_enforcing_crls));
        if let Some(leaf) = leaf {
            crls.set_expiry(leaf.not_after);
        }

        if !crls.wait_for_decision().await {
            return Err(Status::unavailable("the agent has not received the CRLs from a server yet"));
        }
        self.sent_crls = crls.current();
        Ok(())
    }

    /// Updates the subscription from any request after the stream's first, and returns whether that request needs a
    /// response.
    fn update(&mut self, request: DiscoveryRequest, identity: &Identity) -> bool {
        if !request.response_nonce.is_empty() && request.response_nonce != self.version.to_string() {
            // The client has not seen the latest response yet, and repeats its names when it does.
            return false;
        }

        if request.resource_names != self.names {
            self.names = request.resource_names;
            self.is_wildcard = false;
            return true;
        }

        let Some(error) = request.error_detail else {
            if let (Some(crls), Some(sent)) = (&self.crls, &self.sent_crls)
                && !request.response_nonce.is_empty()
            {
                crls.acknowledge(sent);
            }
            return false;
        };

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
        let resources = self.resources(identity).with_crls(self.sent_crls.as_deref());
        let names = if self.is_wildcard { resources.all_names() } else { self.names.clone() };

        let mut secrets = Vec::new();
        let mut unknown = None;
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
        let mut response = response(&secrets, self.version);
        response.version_info.extend(self.sent_crls.as_ref().map(|_| CRL_VERSION_SUFFIX));
        Ok(Some(response))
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

/// Waits for CRLs that the stream has not been sent. Never completes if it has not subscribed to them.
async fn crls_changed(subscription: Option<&Subscription>) {
    let Some(Subscription { crls: Some(crls), sent_crls, .. }) = subscription else { return pending().await };
    crls.next(sent_crls.as_ref()).await;
}

impl secret_discovery_service_server::SecretDiscoveryService for Secrets {
    type StreamSecretsStream = RpcStream<DiscoveryResponse>;

    implement_rpcs! {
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
        let identities = self.0.clone();
        let caller = peer_caller(&request)?;
        let mut requests = request.into_inner();
        let mut identity = identities.resolve_or_roots(&caller, None).await?;

        let mut first = None;
        if let Some(error) = &identity.error {
            let request = timeout(FIRST_REQUEST_TIMEOUT, requests.message()).await.unwrap_or(Ok(None))?;
            let request = request.filter(|request| Subscription::new(request.clone()).updates_roots());
            first = Some(request.ok_or_else(|| error.clone())?);
        }
        let mut requests = stream::iter(first.map(Ok)).chain(requests);

        Ok(Response::new(Box::pin(try_stream! {
            let mut subscription: Option<Subscription> = None;
            loop {
                let (request, renewed) = tokio::select! {
                    request = requests.next() => (Some(request.transpose()), Ok(())),
                    renewed = identities.renew(&caller, None, &mut identity) => (None, renewed),
                    () = crls_changed(subscription.as_ref()) => (None, Ok(())),
                };
                renewed?;

                if let Some(request) = request {
                    let Some(request) = request? else { break };
                    SECRET.check(&request)?;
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

                if let Some(error) = &identity.error && !subscription.as_ref().is_some_and(Subscription::updates_roots) {
                    Err(error.clone())?;
                }

                let Some(subscription) = &mut subscription else { continue };
                subscription.select_crls(identities.api_state.state_cache.crls(), &caller, &identity).await?;
                if let Some(response) = subscription.respond(&caller, &identity)? {
                    yield response;
                }
            }
        })))
    }

    async fn fetch_secrets(&self, request: Request<DiscoveryRequest>) -> Result<Response<DiscoveryResponse>, Status> {
        let caller = peer_caller(&request)?;
        let request = request.into_inner();
        SECRET.check(&request)?;
        if request.node.as_ref().is_some_and(wants_crls) {
            return Err(Status::invalid_argument("CRLs must be acknowledged, so request them with StreamSecrets"));
        }

        let identity = self.0.resolve(&caller, None).await?;
        let resources = Resources::new(&identity, request.node.as_ref().and_then(wants_spiffe_validator), &[]);
        let names = if request.resource_names.is_empty() { resources.all_names() } else { request.resource_names };
        let secrets = names.iter().map(|name| resources.get(name).ok_or_else(|| resources.unknown(name)));
        Ok(Response::new(response(&secrets.collect::<Result<Vec<_>, _>>()?, 1)))
    }
}
