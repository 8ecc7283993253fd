//! The SPIFFE Workload API, which serves X.509-SVIDs, JWT-SVIDs and trust bundles. Each stream message contains the
//! complete current state. The first message is sent immediately, and another follows every change.

use std::{collections::BTreeMap, sync::Arc};

use async_stream::try_stream;
use bytes::Bytes;
use carrack_authority::key::Der;
use carrack_proto::workload::{
    JwtBundlesRequest, JwtBundlesResponse, JwtsvidRequest, JwtsvidResponse, ValidateJwtsvidRequest,
    ValidateJwtsvidResponse, X509BundlesRequest, X509BundlesResponse, X509svid, X509svidRequest, X509svidResponse,
    spiffe_workload_api_server,
};
use tonic::{Request, Response, Status};

use super::{
    identities::{Identities, Identity, Roots},
    jwt_svids, peer_caller,
};
use crate::rpcs::{RpcStream, rpcs};

/// The metadata entry that every request must carry. A web page cannot set it, so browsers cannot call this API.
const SECURITY_HEADER: (&str, &str) = ("workload.spiffe.io", "true");

pub(super) struct WorkloadApi(Arc<Identities>);

impl WorkloadApi {
    pub(super) fn new(identities: Arc<Identities>) -> Self {
        Self(identities)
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

fn svids(identity: &Identity) -> X509svidResponse {
    let bundle = concat_der(identity.roots.anchors());
    let svids = identity.leaves.iter().map(|leaf| X509svid {
        spiffe_id: leaf.identity.to_string(),
        x509_svid: concat_der(std::iter::once(&leaf.certificate).chain(&leaf.chain)),
        x509_svid_key: Bytes::copy_from_slice(leaf.key.expose_pkcs8()),
        bundle: bundle.clone(),
        hint: leaf.service().map(ToString::to_string).unwrap_or_default(),
    });

    X509svidResponse { svids: svids.collect(), crl: Vec::new(), federated_bundles: federated(&identity.roots) }
}

fn bundles(roots: &Roots) -> X509BundlesResponse {
    let own = (format!("spiffe://{}", roots.trust_domain()), concat_der(roots.anchors()));
    X509BundlesResponse { crl: Vec::new(), bundles: federated(roots).into_iter().chain([own]).collect() }
}

/// Returns the roots of the federated trust domains.
fn federated(roots: &Roots) -> BTreeMap<String, Bytes> {
    let others = roots.federated_anchors();
    others.map(|(trust_domain, roots)| (format!("spiffe://{trust_domain}"), concat_der(&roots))).collect()
}

impl spiffe_workload_api_server::SpiffeWorkloadApi for WorkloadApi {
    type FetchX509SVIDStream = RpcStream<X509svidResponse>;
    type FetchX509BundlesStream = RpcStream<X509BundlesResponse>;
    type FetchJWTBundlesStream = RpcStream<JwtBundlesResponse>;

    rpcs! {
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
        let identities = self.0.clone();
        let caller = peer_caller(&request)?;
        let mut identity = identities.resolve(&caller).await?;

        Ok(Response::new(Box::pin(try_stream! {
            loop {
                let sent = bundles(&identity.roots);
                yield svids(&identity);
                identities.renew(&caller, &mut identity).await?;

                if let Some(error) = identity.error.take() {
                    // Clients keep their last response after an error, so it must not contain a revoked root.
                    if bundles(&identity.roots) != sent {
                        yield svids(&identity);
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
        let identities = self.0.clone();
        let mut roots = identities.roots().await?;

        Ok(Response::new(Box::pin(try_stream! {
            loop {
                let sent = bundles(&roots);
                yield sent.clone();
                while bundles(&roots) == sent {
                    roots.wait_for_change().await;
                    roots = identities.roots().await?;
                }
            }
        })))
    }

    async fn fetch_jwtsvid(&self, request: Request<JwtsvidRequest>) -> Result<Response<JwtsvidResponse>, Status> {
        check_security_header(&request)?;
        let caller = peer_caller(&request)?;
        let svids = self.0.sign_svids(&caller, request.into_inner()).await?;
        Ok(Response::new(JwtsvidResponse { svids }))
    }

    async fn fetch_jwt_bundles(
        &self,
        request: Request<JwtBundlesRequest>,
    ) -> Result<Response<RpcStream<JwtBundlesResponse>>, Status> {
        check_security_header(&request)?;
        let identities = self.0.clone();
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
        self.0.validate_svid(request.into_inner()).await.map(Response::new)
    }
}
