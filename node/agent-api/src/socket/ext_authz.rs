//! Envoy's external authorization service (ext_authz). It decides whether a connection or HTTP request may reach the
//! service behind the calling proxy. The decision uses the agent's cached intentions, including L7 intentions.

use std::{collections::BTreeMap, num::NonZeroU16, sync::Arc};

use carrack_authority::{
    access::intention::{
        AuthorizationResult, ClientId, DecisionBasis, Request as L7Request,
        claims::{Claim, VerifiedClaims},
    },
    spiffe::{Name, TrustDomain},
};
use carrack_http::{authorize::AuthorizeRequest, implement_rpcs};
use carrack_proto::envoy_auth::{
    AttributeContext, CLIENT_CERTIFICATE, CheckRequest, CheckResponse, DENIED, DeniedHttpResponse, HeaderValue,
    HeaderValueOption, HttpRequest, HttpStatus, Metadata, OkHttpResponse, RECHECK_EXTENSION, SERVICE_EXTENSION,
    Status as Verdict, Struct, Value, authorization_server, value::Kind,
};
use percent_encoding::percent_decode_str;
use tonic::{Code, Request, Response, Status, metadata::MetadataMap};

use super::{
    calling_proxy::{CallingProxy, missing_roots},
    identities::Identities,
    peer_caller,
};

/// The gRPC metadata key for the application's port. Envoy's network filter has no context extensions.
pub const PORT_KEY: &str = "carrack-port";
/// The metadata namespace in which Envoy's JWT filter stores the verified claims, keyed by provider.
const VERIFIED_JWTS: &str = "envoy.filters.http.jwt_authn";
/// The response header after which the configuration of `envoy bootstrap` closes the connection.
const RECONNECT_HEADER: &str = "x-carrack-reconnect";
/// Envoy's `HeaderAppendAction` value that overwrites an existing header.
const OVERWRITE_HEADER: i32 = 2;
/// The response body if the client's certificate was rejected before any intention was evaluated.
const UNTRUSTED: &str = "access denied: the client certificate is not trusted\n";

pub(super) struct Authorization(Arc<Identities>);

impl Authorization {
    pub(super) fn new(identities: Arc<Identities>) -> Self {
        Self(identities)
    }
}

/// Determines the target service. In order of preference, it is the service named in the filter's configuration, the
/// service in Envoy's own certificate, or the only service that the proxy is authorized for.
fn target(attributes: &AttributeContext, own_services: &[Name], own_domain: &TrustDomain) -> Result<Name, Status> {
    let configured =
        attributes.context_extensions.get(SERVICE_EXTENSION).map(|text| Name::parse_service("service", text));
    if let Some(configured) = configured {
        return configured.map_err(|error| {
            Status::invalid_argument(format!("invalid {SERVICE_EXTENSION} in the filter's context_extensions: {error}"))
        });
    }

    let certificate =
        attributes.destination.as_ref().and_then(|peer| ClientId::parse(&peer.principal, own_domain).ok());
    match (certificate.as_ref().and_then(ClientId::service), own_services) {
        (Some(service), _) => Ok(service.clone()),
        (_, [only]) => Ok(only.clone()),
        _ => Err(Status::invalid_argument(format!(
            "cannot determine the target service; set `{SERVICE_EXTENSION}` in the context_extensions of the \
             ext_authz filter"
        ))),
    }
}

/// Returns the port that the filter's configuration names.
fn application_port(metadata: &MetadataMap) -> Result<Option<NonZeroU16>, Status> {
    let Some(value) = metadata.get(PORT_KEY) else { return Ok(None) };

    let port = value.to_str().ok().and_then(|text| text.parse().ok());
    let invalid =
        || Status::invalid_argument(format!("{PORT_KEY} in the filter's initial_metadata must be a port number"));
    port.map(Some).ok_or_else(invalid)
}

/// Percent-decodes text. Returns `None` if the encoding is invalid.
fn percent_decode(text: &str) -> Option<String> {
    let decoded = percent_decode_str(text).decode_utf8().ok()?;

    // The library leaves an invalid escape unchanged, while each valid one shortens the text by two bytes.
    let escapes = text.matches('%').count();
    if decoded.len() + 2 * escapes != text.len() {
        return None;
    }
    Some(decoded.into_owned())
}

/// Returns the client's certificate chain, and whether it is complete.
///
/// Envoy passes the leaf certificate directly, and the full chain in the `x-forwarded-client-cert` header. A client can
/// forge that header, so it is used only if its chain starts with the leaf.
fn presented_chain(certificate: &str, headers: &[(String, String)]) -> Option<(String, bool)> {
    let leaf = percent_decode(certificate).filter(|leaf| !leaf.is_empty())?;
    let header = headers.iter().rev().find(|(name, _)| name == CLIENT_CERTIFICATE);
    let chain = header.and_then(|(_, value)| percent_decode(value.rsplit_once("Chain=\"")?.1.split_once('"')?.0));

    Some(chain.filter(|chain| chain.starts_with(leaf.trim_end())).map_or((leaf, false), |chain| (chain, true)))
}

/// Returns the request's headers, including `:authority`, which is how Envoy sends `Host`.
fn headers(http: &HttpRequest) -> Vec<(String, String)> {
    let raw = http.header_map.iter().flat_map(|map| &map.headers).map(|header| {
        let value = if header.raw_value.is_empty() {
            header.value.clone()
        } else {
            // Invalid UTF-8 becomes a replacement character, which matches no intention permission.
            String::from_utf8_lossy(&header.raw_value).into_owned()
        };
        (header.key.clone(), value)
    });
    let merged = http.headers.iter().map(|(name, value)| (name.clone(), value.clone()));
    let host = (!http.host.is_empty()).then(|| (":authority".to_owned(), http.host.clone()));
    raw.chain(merged).chain(host).collect()
}

fn claim(value: &Value) -> Claim {
    match &value.kind {
        Some(Kind::StringValue(text)) => Claim::Text(text.clone()),
        Some(Kind::ListValue(list)) => Claim::List(list.values.iter().map(claim).collect()),
        Some(Kind::StructValue(members)) => Claim::Object(claims(members)),
        _ => Claim::Other,
    }
}

fn claims(members: &Struct) -> BTreeMap<String, Claim> {
    members.fields.iter().map(|(name, value)| (name.clone(), claim(value))).collect()
}

/// Returns the JWT claims that Envoy has verified for the request.
fn verified_claims(metadata: Option<&Metadata>) -> VerifiedClaims {
    metadata.and_then(|metadata| metadata.filter_metadata.get(VERIFIED_JWTS)).map(claims).unwrap_or_default()
}

/// Builds a response that replaces `x-forwarded-client-cert` with only the client's SPIFFE ID. The upstream application
/// needs the identity, but only the agent needs the chain.
fn without_chain(client: &ClientId) -> OkHttpResponse {
    let header =
        HeaderValue { key: CLIENT_CERTIFICATE.into(), value: format!("URI={client}"), ..HeaderValue::default() };
    OkHttpResponse { headers: vec![HeaderValueOption { header: Some(header), append_action: OVERWRITE_HEADER }] }
}

fn forbidden(body: &str) -> DeniedHttpResponse {
    DeniedHttpResponse { status: Some(HttpStatus { code: 403 }), headers: Vec::new(), body: body.into() }
}

/// The client's sidecar may already have a new certificate, which it presents only on a new connection.
fn untrusted_response() -> DeniedHttpResponse {
    let header = HeaderValue { key: RECONNECT_HEADER.into(), value: "true".into(), ..HeaderValue::default() };
    let headers = vec![HeaderValueOption { header: Some(header), append_action: OVERWRITE_HEADER }];
    DeniedHttpResponse { headers, ..forbidden(UNTRUSTED) }
}

fn check_response(
    AuthorizationResult { is_allowed, basis, reason }: AuthorizationResult,
    ok_response: Option<OkHttpResponse>,
) -> CheckResponse {
    let reason_value = Value { kind: Some(Kind::StringValue(reason.clone())) };
    let dynamic_metadata = Some(Struct { fields: BTreeMap::from([("reason".to_owned(), reason_value)]) });

    if is_allowed {
        let status = Some(Verdict::default());
        return CheckResponse { status, denied_response: None, ok_response, dynamic_metadata };
    }

    let is_untrusted =
        matches!(basis, DecisionBasis::Revoked | DecisionBasis::RevokedIssuer | DecisionBasis::Certificate);
    let denial = if is_untrusted { untrusted_response() } else { forbidden(DENIED) };
    CheckResponse {
        status: Some(Verdict { code: Code::PermissionDenied.into(), message: reason }),
        denied_response: Some(denial),
        ok_response: None,
        dynamic_metadata,
    }
}

impl authorization_server::Authorization for Authorization {
    implement_rpcs! {
        Authorization:
        check(CheckRequest) -> CheckResponse;
    }
}

impl Authorization {
    async fn check(&self, request: Request<CheckRequest>) -> Result<Response<CheckResponse>, Status> {
        let proxy = CallingProxy::identify(&self.0, peer_caller(&request)?).await?;
        let port = application_port(request.metadata())?;
        let attributes = request.into_inner().attributes.unwrap_or_default();

        let api_state = &self.0.api_state;
        let own_domain = &api_state.identity.trust_domain;
        let target = target(&attributes, proxy.permissions.authorizer.services(), own_domain)?;
        proxy.require_service(&target)?;

        let peer = attributes.source.unwrap_or_default();
        let client = match ClientId::parse(&peer.principal, own_domain) {
            Ok(client) => client,
            Err(error) => {
                let message = format!("the client's certificate contains no valid mesh identity: {error}");
                let denied = forbidden(DENIED);
                let status = Some(Verdict { code: Code::PermissionDenied.into(), message });
                let denied = CheckResponse { status, denied_response: Some(denied), ..CheckResponse::default() };
                return Ok(Response::new(denied));
            }
        };

        let http = attributes.request.unwrap_or_default().http;
        let headers = http.as_ref().map(headers).unwrap_or_default();
        let (chain, is_whole_chain) = presented_chain(&peer.certificate, &headers).unzip();
        let has_certificate_header = headers.iter().any(|(name, _)| name == CLIENT_CERTIFICATE);
        let ok_response = has_certificate_header.then(|| without_chain(&client));

        let query = AuthorizeRequest::for_connection(target, client, chain.as_deref(), is_whole_chain == Some(true));
        let query = query.map_err(|error| Status::invalid_argument(error.to_string()))?.on_port(port);
        let l7_request = http.as_ref().map(|http| {
            let headers = headers.iter().map(|(name, value)| (name.as_str(), value.as_str()));
            L7Request::new(&http.method, &http.path, headers, verified_claims(attributes.metadata_context.as_ref()))
        });

        let data = proxy.authorization_data(&query.target).await?;
        let decision = api_state.decide(&query, &data, l7_request.as_ref()).ok_or_else(missing_roots)?;
        if !attributes.context_extensions.contains_key(RECHECK_EXTENSION) {
            api_state.record_traffic(&query, &decision);
            api_state.record_live_decision(&query, &decision, l7_request.is_some());
        }

        Ok(Response::new(check_response(decision, ok_response)))
    }
}

#[cfg(test)]
mod tests {
    use carrack_proto::envoy_auth::{HeaderMap, Peer};

    use super::*;

    #[test]
    fn forwarded_chain_is_used_only_if_it_starts_with_the_peer_certificate() {
        let with_header = |text: &str| vec![(CLIENT_CERTIFICATE.to_owned(), text.to_owned())];
        let text = r#"Chain="forged";URI=spiffe://td/a,By=spiffe://td/b;Chain="leaf%0Aissuer%0A";URI=spiffe://td/c"#;

        assert_eq!(presented_chain("leaf%0A", &with_header(text)), Some(("leaf\nissuer\n".into(), true)));
        assert_eq!(presented_chain("other%0A", &with_header(text)), Some(("other\n".into(), false)));
        assert_eq!(presented_chain("leaf%0A", &with_header("URI=spiffe://td/a")), Some(("leaf\n".into(), false)));
        assert_eq!(presented_chain("", &with_header(text)), None);
    }

    #[test]
    fn invalid_escapes_are_rejected() {
        assert_eq!(percent_decode("a%2Bb+%25%c3%a9").as_deref(), Some("a+b+%\u{e9}"));
        for text in ["%", "a%2", "a%zz", "%+5", "%%41", "%ff"] {
            assert_eq!(percent_decode(text), None, "{text}");
        }
    }

    #[test]
    fn raw_headers_keep_their_order_and_duplicates() {
        let header = |key: &str, value: &str| HeaderValue {
            key: key.into(),
            value: String::new(),
            raw_value: value.as_bytes().to_vec().into(),
        };
        let map = HeaderMap { headers: vec![header(":authority", "a"), header("x-a", "1"), header("x-a", "2")] };
        let http = HttpRequest { header_map: Some(map), ..HttpRequest::default() };

        let pair = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        assert_eq!(headers(&http), [pair(":authority", "a"), pair("x-a", "1"), pair("x-a", "2")]);
    }

    #[test]
    fn target_comes_from_the_filter_the_certificate_or_the_only_authorized_service() {
        let name = |text: &str| Name::parse_service("service", text).unwrap();
        let own_domain = "example.org".parse().unwrap();
        let target = |attributes: &AttributeContext, own: &[Name]| target(attributes, own, &own_domain);
        let presenting = |trust_domain: &str| {
            let principal = format!("spiffe://{trust_domain}/ns/default/dc/dc1/svc/api");
            AttributeContext { destination: Some(Peer { principal, ..Peer::default() }), ..AttributeContext::default() }
        };

        assert_eq!(target(&presenting("example.org"), &[name("web")]).unwrap(), name("api"));
        assert_eq!(target(&presenting("partner.test"), &[name("web")]).unwrap(), name("web"));

        let none = AttributeContext::default();
        assert_eq!(target(&none, &[name("web")]).unwrap(), name("web"));
        assert!(target(&none, &[name("web"), name("api")]).unwrap_err().message().contains(SERVICE_EXTENSION));

        let mut named = AttributeContext::default();
        named.context_extensions.insert(SERVICE_EXTENSION.into(), "team-a/web".into());
        assert_eq!(target(&named, &[name("web")]).unwrap(), name("team-a/web"));
    }
}
