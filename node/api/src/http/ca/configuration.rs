//! Handlers that read and replace the CA configuration.

use axum::body::Bytes;
use carrack_authority::WatchKey;
use carrack_base::json_body;
use carrack_client::ca::{CaConfigPlan, CaConfigRequest, CaConfigResponse, RootKeyRequest};
use carrack_http::{
    error::HttpError,
    response::{Reply, ResponseBuilder},
};
use carrack_server::{
    keys::RootKeys,
    service::{
        ca_config::{self, CaConfigUpdate, ConfigOutcome, lost_keys},
        rotation::{Mode, post_quantum::CONFIRMATION},
    },
};

use crate::http::routes::keys::KeyedRequest;

/// `GET /v1/connect/ca/configuration`
pub(crate) async fn read(request: KeyedRequest<RootKeys>) -> Reply<CaConfigResponse> {
    request.read(WatchKey::CaConfig, |view| Ok(ca_config::read(&request.session(), view.state()))).await
}

/// `PUT /v1/connect/ca/configuration`. As in Consul, the response to a write has no body.
pub(crate) async fn write(request: KeyedRequest<RootKeys>, body: CaConfigRequest) -> Reply<Option<CaConfigPlan>> {
    let update = CaConfigUpdate::new(body)?;
    let parameters = &request.parameters;
    let apply = Mode::Apply { allows_post_quantum: parameters.flag(CONFIRMATION)? };
    let mode = if parameters.flag("plan")? { Mode::Plan } else { apply };

    match ca_config::write_update(&request.session(), &update, parameters.number("cas")?, mode).await? {
        ConfigOutcome::Planned(plan) => request.json(&Some(plan)),
        ConfigOutcome::Applied { rotation, warnings } => {
            let response = ResponseBuilder::empty().with_warnings(&warnings)?;
            Ok(rotation.into_iter().fold(response, |response, id| response.with_rotation(id.0)))
        }
    }
}

/// Returns the body to forward to another datacenter. It is serialized again, so that only the checked content is
/// forwarded.
pub(crate) fn forwardable_body(body: &[u8]) -> Result<Bytes, HttpError> {
    CaConfigUpdate::new(json_body::decode(body)?)?.check_forwardable()?;
    Ok(json_body::parse(body)?.to_string().into())
}

pub(crate) fn refuse_root_key(_body: &[u8]) -> Result<Bytes, HttpError> {
    Err(HttpError::BadRequest(lost_keys::NOT_FORWARDED.into()))
}

/// `PUT /v1/carrack/ca/root-key`
pub(crate) async fn restore_key(request: KeyedRequest<RootKeys>, body: RootKeyRequest) -> Reply<bool> {
    lost_keys::restore(&request.session(), body).await?;
    request.respond_true()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_root_key_is_never_forwarded() {
        let forward =
            |config: &str| forwardable_body(format!(r#"{{"Provider":"consul","Config":{config}}}"#).as_bytes());

        for config in [r#"{"private_key":"A SECRET"}"#, r#"{"RootCert":"c"}"#, r#"{"PrivateKey":7}"#] {
            assert!(forward(config).is_err(), "{config}");
        }
        assert!(forward(r#"{"PrivateKey":"","RootCert":"","LeafCertTTL":"48h"}"#).is_ok());

        // The last of two fields with the same name counts, and the first is dropped.
        let forwarded = forward(r#"{"PrivateKey":"A SECRET","PrivateKey":""}"#).unwrap();
        assert!(!String::from_utf8_lossy(&forwarded).contains("SECRET"));
    }
}
