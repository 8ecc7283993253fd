//! JWT-SVIDs for the programs on this host. A server signs them, and the agent validates the JWT-SVIDs that programs
//! receive from others.

use std::{collections::BTreeMap, time::Duration};

use axum::http::{HeaderValue, Method, StatusCode, header};
use bytes::Bytes;
use carrack_authority::spiffe::{Name, SpiffeId};
use carrack_base::{
    jwt::{document, jwk, svid},
    local_sockets::Caller,
};
use carrack_http::forwarding::message::ForwardedRequest;
use carrack_proto::workload::{
    JwtBundlesResponse, Jwtsvid, JwtsvidRequest, ListValue, Struct, ValidateJwtsvidRequest, ValidateJwtsvidResponse,
    Value as ProtoValue, value::Kind,
};
use serde_json::{Value, json};
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use super::identities::{Identities, Roots, authorized_services};
use crate::http::forwarded_request::send_to_server;

/// Timeout for a JWT-SVID signing request. The request may have to wait, because a server cannot use its first signing
/// key until every datacenter has published that key.
const SIGN_TIMEOUT: Duration = Duration::from_secs(15);
/// How long to wait for an unknown signing key. A newly signed token can arrive shortly before the servers have sent
/// its key to this agent.
const KEY_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the JWT verification keys of each trust domain.
pub(super) fn bundles(roots: &Roots) -> JwtBundlesResponse {
    let key_set = |keys: Vec<Value>| Bytes::from(json!({ "keys": keys }).to_string());
    let own = (format!("spiffe://{}", roots.trust_domain()), key_set(own_keys(roots)));
    let others = roots.federated().map(|(trust_domain, document)| {
        let keys = document::read(document).unwrap_or_default().keys;
        (format!("spiffe://{trust_domain}"), key_set(keys))
    });
    JwtBundlesResponse { bundles: others.chain([own]).collect() }
}

fn own_keys(roots: &Roots) -> Vec<Value> {
    roots.jwt_keys().iter().map(jwk::for_spiffe_bundle).collect()
}

impl Identities {
    /// Requests a JWT-SVID from a server for each of the program's services, or only for the SPIFFE ID in the request.
    pub(super) async fn sign_svids(&self, caller: &Caller, request: JwtsvidRequest) -> Result<Vec<Jwtsvid>, Status> {
        if request.audience.is_empty() {
            return Err(Status::invalid_argument("the request must specify an audience"));
        }

        let (secret, permissions) = self.permissions(caller).await?;
        let own = &self.api_state.identity;
        let id = |service: &Name| SpiffeId::service(own.trust_domain.clone(), own.datacenter.clone(), service.clone());
        let is_requested =
            |service: &Name| request.spiffe_id.is_empty() || id(service).to_string() == request.spiffe_id;
        let services: Vec<Name> = authorized_services(&permissions).into_iter().filter(is_requested).collect();
        if services.is_empty() {
            return Err(Status::permission_denied(format!(
                "the calling program ({caller}) is not authorized for the requested SPIFFE ID, or has no service \
                 identity"
            )));
        }

        let mut signed = Vec::new();
        for service in services {
            let body = json!({ "Service": service.to_string(), "Audience": request.audience });
            let token =
                HeaderValue::from_str(&secret.to_string()).map_err(|error| Status::internal(error.to_string()))?;
            let sign_request = ForwardedRequest {
                method: Method::PUT,
                path_and_query: "/v1/carrack/jwt-svid".into(),
                headers: vec![
                    (header::CONTENT_TYPE, HeaderValue::from_static("application/json")),
                    (header::HeaderName::from_static("x-consul-token"), token),
                ],
                body: body.to_string().into(),
                caller: None,
            };
            let response =
                send_to_server(&self.api_state.link, &self.api_state.state_cache, sign_request, SIGN_TIMEOUT).await;
            let response = response.map_err(|error| Status::unavailable(error.to_string()))?;

            let text = String::from_utf8_lossy(&response.body).into_owned();
            let svid = match response.status {
                StatusCode::OK => serde_json::from_str::<Value>(&text).ok(),
                StatusCode::FORBIDDEN => return Err(Status::permission_denied(text)),
                StatusCode::BAD_REQUEST => return Err(Status::invalid_argument(text)),
                _ => return Err(Status::unavailable(text)),
            };
            let svid = svid.and_then(|reply| reply["SVID"].as_str().map(str::to_owned));
            let svid = svid.ok_or_else(|| Status::unavailable("the server's JWT-SVID response cannot be read"))?;
            signed.push(Jwtsvid { spiffe_id: id(&service).to_string(), svid, hint: service.to_string() });
        }

        Ok(signed)
    }

    /// Validates a JWT-SVID for an audience, and returns its SPIFFE ID and claims.
    pub(super) async fn validate_svid(
        &self,
        request: ValidateJwtsvidRequest,
    ) -> Result<ValidateJwtsvidResponse, Status> {
        if request.audience.is_empty() {
            return Err(Status::invalid_argument("the request must specify an audience"));
        }
        let trust_domain = svid::trust_domain(&request.svid).map_err(rejected)?;

        let deadline = Instant::now() + KEY_TIMEOUT;
        let keys = loop {
            let mut roots = self.roots().await?;
            let keys = if roots.trust_domain() == trust_domain.as_str() {
                own_keys(&roots)
            } else {
                let document = roots.federated().find(|(other, _)| **other == trust_domain);
                let (_, document) = document.ok_or_else(|| {
                    rejected(format!("this agent has no bundle for the token's trust domain `{trust_domain}`"))
                })?;
                document::read(document).map_err(rejected)?.keys
            };
            if svid::has_key(&request.svid, &keys) || timeout_at(deadline, roots.wait_for_change()).await.is_err() {
                break keys;
            }
        };

        let verified = svid::verify(&request.svid, &keys, &request.audience, self.api_state.state_cache.now());
        let (spiffe_id, claims) = verified.map_err(rejected)?;
        Ok(ValidateJwtsvidResponse { spiffe_id, claims: Some(to_proto_struct(claims)) })
    }
}

fn rejected(reason: impl std::fmt::Display) -> Status {
    Status::invalid_argument(format!("the JWT-SVID was rejected: {reason}"))
}

fn to_proto_struct(claims: serde_json::Map<String, Value>) -> Struct {
    let fields: BTreeMap<String, ProtoValue> =
        claims.into_iter().map(|(name, claim)| (name, to_proto_value(claim))).collect();
    Struct { fields }
}

fn to_proto_value(claim: Value) -> ProtoValue {
    let kind = match claim {
        Value::Null => Kind::NullValue(0),
        Value::Bool(flag) => Kind::BoolValue(flag),
        Value::Number(number) => Kind::NumberValue(number.as_f64().unwrap_or_default()),
        Value::String(text) => Kind::StringValue(text),
        Value::Array(values) => Kind::ListValue(ListValue { values: values.into_iter().map(to_proto_value).collect() }),
        Value::Object(members) => Kind::StructValue(to_proto_struct(members)),
    };
    ProtoValue { kind: Some(kind) }
}
