//! The CA routes of Vault's PKI API. They return the whole trust bundle, because each server has its own issuer.

use carrack_client::{
    value::Text,
    vault::{VaultCertificate, VaultResponse},
};
use carrack_http::response::{Reply, ResponseBuilder};

use super::respond;
use crate::http::{ca::roots::bundle_pem, request::context::RequestContext};

/// `GET /v1/<mount>/ca/pem` and `GET /v1/<mount>/ca_chain`
pub(crate) async fn pem(request: RequestContext) -> Reply<Text> {
    let view = request.view().await?;
    Ok(ResponseBuilder::new("application/pem-certificate-chain", bundle_pem(&request.api_state.context, view.state())?))
}

/// `GET /v1/<mount>/cert/ca`
pub(crate) async fn json(request: RequestContext) -> Reply<VaultResponse<VaultCertificate, ()>> {
    let view = request.view().await?;
    let certificate = bundle_pem(&request.api_state.context, view.state())?.trim_end().to_owned();

    respond(&request, VaultCertificate { certificate, revocation_time: 0 }, (), Vec::new())
}
