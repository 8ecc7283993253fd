//! The SPIFFE Workload API, which serves X.509-SVIDs, JWT-SVIDs and trust bundles. Each stream message contains the
//! complete current state. The first message is sent immediately, and another follows every change.

use std::{collections::BTreeMap, sync::Arc};

use async_stream::try_stream;
use bytes::Bytes;
use carrack_authority::{
    key::Der,
    x509::{CertificateFacts, is_well_formed_name},
};
use carrack_base::{log, log_limiter::LogLimiter};
use carrack_http::{implement_rpcs, rpcs::RpcStream};
use carrack_proto::{
    socket::ONLY_SERVICE_KEY,
    workload::{
        JwtBundlesRequest, JwtBundlesResponse, JwtsvidRequest, JwtsvidResponse, ValidateJwtsvidRequest,
        ValidateJwtsvidResponse, X509BundlesRequest, X509BundlesResponse, X509svid, X509svidRequest, X509svidResponse,
        spiffe_workload_api_server,
    },
};
use tonic::{Request, Response, Status};

use super::{
    identities::{Identities, Identity, Roots},
    jwt_svids, peer_caller,
    proxy_decisions::parse_service,
};

/// The metadata entry that every request must carry. A web page cannot set it, so browsers cannot call this API.
const SECURITY_HEADER: (&str, &str) = ("workload.spiffe.io", "true");

pub(super) struct WorkloadApi {
    identities: Arc<Identities>,
    log_limiter: Arc<LogLimiter>,
}

impl WorkloadApi {
    pub(super) fn new(identities: Arc<Identities>) -> Self {
        Self { identities, log_limiter: Arc::default() }
    }

    fn root_filter<T>(&self, request: &Request<T>) -> RootFilter {
        let user_agent = request.metadata().get("user-agent").and_then(|value| value.to_str().ok());
        let is_go_client = user_agent.is_some_and(|text| text.contains("grpc-go/"));

        RootFilter { is_go_client, log_limiter: self.log_limiter.clone() }
    }
}

/// Selects the federated roots for one client. Other clients may rely on a root that Go cannot parse.
struct RootFilter {
    is_go_client: bool,
    log_limiter: Arc<LogLimiter>,
}

impl RootFilter {
    fn accepts(&self, root: &Der) -> bool {
        !self.is_go_client || has_well_formed_names(root)
    }
}

fn check_security_header<T>(request: &Request<T>) -> Result<(), Status> {
    let (name, value) = SECURITY_HEADER;
    if request.metadata().get(name).is_some_and(|presented| presented == value) {
        Ok(())
    } else {
        Err(Status::invalid_argument(format!("the request is missing the required metadata `{name}: {value}`")))
    }
}

/// Concatenates DER certificates, as the Workload API requires.
fn concat_der<'a>(certificates: impl IntoIterator<Item = &'a Der>) -> Bytes {
    certificates.into_iter().flat_map(|der| der.as_bytes().iter().copied()).collect()
}

fn svids(identity: &Identity, filter: &RootFilter) -> X509svidResponse {
    let bundle = concat_der(identity.roots.anchors());
    let svids = identity.leaves.iter().map(|leaf| X509svid {
        spiffe_id: leaf.identity.to_string(),
        x509_svid: concat_der(std::iter::once(&leaf.certificate).chain(&leaf.chain)),
        x509_svid_key: Bytes::copy_from_slice(leaf.key.expose_pkcs8()),
        bundle: bundle.clone(),
        hint: leaf.service().map(ToString::to_string).unwrap_or_default(),
    });

    X509svidResponse { svids: svids.collect(), crl: Vec::new(), federated_bundles: federated(&identity.roots, filter) }
}

fn bundles(roots: &Roots, filter: &RootFilter) -> X509BundlesResponse {
    let own = (format!("spiffe://{}", roots.trust_domain()), concat_der(roots.anchors()));
    X509BundlesResponse { crl: Vec::new(), bundles: federated(roots, filter).into_iter().chain([own]).collect() }
}

/// Returns the roots of the federated trust domains.
fn federated(roots: &Roots, filter: &RootFilter) -> BTreeMap<String, Bytes> {
    let mut bundles = BTreeMap::new();

    for (trust_domain, anchors) in roots.federated_anchors() {
        let (usable, malformed): (Vec<Der>, Vec<Der>) = anchors.into_iter().partition(|root| filter.accepts(root));
        if !malformed.is_empty()
            && let Some(suppressed) = filter.log_limiter.admit("malformed root")
        {
            log::warn!(
                %trust_domain,
                suppressed,
                "the Workload API omits a federated root for Go clients, because its subject, issuer or URI is \
                 malformed; ask the partner to replace that root"
            );
        }

        if !usable.is_empty() {
            bundles.insert(format!("spiffe://{trust_domain}"), concat_der(&usable));
        }
    }
    bundles
}

/// Returns whether Go can parse a root's names. go-spiffe discards a whole response if it cannot parse one root, so a
/// partner's root would stop the renewal of the program's own certificate.
fn has_well_formed_names(root: &Der) -> bool {
    let Ok(facts) = CertificateFacts::read(root.as_bytes()) else { return false };
    let mut hosts = facts.uris.iter().filter_map(|uri| uri.split_once("://")?.1.split('/').next());
    let has_empty_label = hosts.any(|host| !host.is_empty() && host.split('.').any(str::is_empty));

    is_well_formed_name(&facts.subject) && is_well_formed_name(&facts.issuer) && !has_empty_label
}

impl spiffe_workload_api_server::SpiffeWorkloadApi for WorkloadApi {
    type FetchX509SVIDStream = RpcStream<X509svidResponse>;
    type FetchX509BundlesStream = RpcStream<X509BundlesResponse>;
    type FetchJWTBundlesStream = RpcStream<JwtBundlesResponse>;

    implement_rpcs! {
        WorkloadApi:
        fetch_x509svid(X509svidRequest) -> RpcStream<X509svidResponse>;
        fetch_x509_bundles(X509BundlesRequest) -> RpcStream<X509BundlesResponse>;
        fetch_jwtsvid(JwtsvidRequest) -> JwtsvidResponse;
        fetch_jwt_bundles(JwtBundlesRequest) -> RpcStream<JwtBundlesResponse>;
        validate_jwtsvid(ValidateJwtsvidRequest) -> ValidateJwtsvidResponse;
    }
}

impl WorkloadApi {
    async fn fetch_x509svid(
        &self,
        request: Request<X509svidRequest>,
    ) -> Result<Response<RpcStream<X509svidResponse>>, Status> {
        check_security_header(&request)?;
        let identities = self.identities.clone();
        let filter = self.root_filter(&request);
        let caller = peer_caller(&request)?;

        let only = request.metadata().get(ONLY_SERVICE_KEY).and_then(|value| value.to_str().ok());
        let only = only.map(parse_service).transpose()?;
        let mut identity = identities.resolve(&caller, only.as_ref()).await?;

        Ok(Response::new(Box::pin(try_stream! {
            loop {
                let sent = bundles(&identity.roots, &filter);
                yield svids(&identity, &filter);
                identities.renew(&caller, only.as_ref(), &mut identity).await?;

                if let Some(error) = identity.error.take() {
                    // Clients keep their last response after an error, so it must not contain a revoked root.
                    if bundles(&identity.roots, &filter) != sent {
                        yield svids(&identity, &filter);
                    }
                    Err(error)?;
                }
            }
        })))
    }

    async fn fetch_x509_bundles(
        &self,
        request: Request<X509BundlesRequest>,
    ) -> Result<Response<RpcStream<X509BundlesResponse>>, Status> {
        check_security_header(&request)?;
        let identities = self.identities.clone();
        let filter = self.root_filter(&request);
        let mut roots = identities.roots().await?;

        Ok(Response::new(Box::pin(try_stream! {
            loop {
                let sent = bundles(&roots, &filter);
                yield sent.clone();
                while bundles(&roots, &filter) == sent {
                    roots.wait_for_change().await;
                    roots = identities.roots().await?;
                }
            }
        })))
    }

    async fn fetch_jwtsvid(&self, request: Request<JwtsvidRequest>) -> Result<Response<JwtsvidResponse>, Status> {
        check_security_header(&request)?;
        let caller = peer_caller(&request)?;
        let svids = self.identities.sign_svids(&caller, request.into_inner()).await?;
        Ok(Response::new(JwtsvidResponse { svids }))
    }

    async fn fetch_jwt_bundles(
        &self,
        request: Request<JwtBundlesRequest>,
    ) -> Result<Response<RpcStream<JwtBundlesResponse>>, Status> {
        check_security_header(&request)?;
        let identities = self.identities.clone();
        let mut roots = identities.roots().await?;

        Ok(Response::new(Box::pin(try_stream! {
            loop {
                let sent = jwt_svids::bundles(&roots);
                yield sent.clone();
                while jwt_svids::bundles(&roots) == sent {
                    roots.wait_for_change().await;
                    roots = identities.roots().await?;
                }
            }
        })))
    }

    async fn validate_jwtsvid(
        &self,
        request: Request<ValidateJwtsvidRequest>,
    ) -> Result<Response<ValidateJwtsvidResponse>, Status> {
        check_security_header(&request)?;
        self.identities.validate_svid(request.into_inner()).await.map(Response::new)
    }
}
