//! Creates a datacenter's first management token. This works once, and only for a client on the server's machine or one
//! that presents the bootstrap secret from the data directory. As in Consul, a reset file allows another bootstrap.

use carrack_authority::{
    Command, Rejection,
    access::acl::{AccessorId, Token},
    id::Revision,
    text::redacted::Redacted,
};
use carrack_base::{
    data_directory::{BOOTSTRAP_RESET, DataDirectoryError},
    log,
};
use carrack_client::{
    acl::{BootstrapRequest, TokenEntry},
    value::Secret,
};
use carrack_http::{error::HttpError, request::dns_rebinding::is_loopback, response::Reply};
use carrack_ports::error_chain::format_chain;
use carrack_server::service::{acl::tokens::chosen_uuid, random_uuid};
use subtle::ConstantTimeEq;
use uuid::Uuid;

use super::tokens;
use crate::http::request::context::RequestContext;

/// `PUT /v1/acl/bootstrap`
pub(crate) async fn bootstrap(request: RequestContext, body: BootstrapRequest) -> Reply<TokenEntry> {
    let secret = chosen_uuid("BootstrapSecret", body.bootstrap_secret.as_ref().map(Secret::expose), None)?;
    let applied = request.api_state.context.replica.state();
    applied.state.cluster().require_primary("the first management token")?;
    require_operator(&request)?;

    // If the local state shows that ACLs are already bootstrapped, reject without proposing a command.
    let reset = match applied.state.access().acl().bootstrapped() {
        bootstrapped if bootstrapped == Revision::default() => None,
        bootstrapped => Some(read_reset_index(&request, bootstrapped)?),
    };

    let secret = secret.unwrap_or_else(|| random_uuid(&request.api_state.context));
    let token = Token::initial_management(AccessorId(random_uuid(&request.api_state.context)), &secret, request.now());
    let command = Command::BootstrapAcl { token: token.clone(), reset };
    let proposed = request.propose(command).await?;

    if let Err(error) = request.api_state.context.data_directory.delete_bootstrap_files() {
        log::warn!(
            error = format_chain(&error),
            "cannot delete the ACL bootstrap secret or reset file from the data directory: delete it manually"
        );
    }

    log::warn!(accessor = %token.accessor, is_reset = reset.is_some(), peer = request.peer.map(log::display), "created the initial management token");
    tokens::new_token_response(&request, token, &secret, proposed.index).await
}

/// Checks that the client is on this machine, or presents the secret that the first server wrote to its data directory.
/// A request that a proxy forwarded does not count as local.
fn require_operator(request: &RequestContext) -> Result<(), HttpError> {
    if request.peer.is_some_and(is_loopback) && !request.parameters.is_proxied {
        return Ok(());
    }

    let stored = request.api_state.context.data_directory.bootstrap_secret().map_err(data_directory_error)?;
    let presented = request.parameters.bootstrap_secret.as_ref().and_then(|secret| secret.as_uuid());
    let is_equal = |(stored, presented): (Uuid, Uuid)| bool::from(stored.as_bytes().ct_eq(presented.as_bytes()));
    if stored.zip(presented).is_some_and(is_equal) {
        return Ok(());
    }

    Err(HttpError::BootstrapNotLocal(
        ". From another machine, send the request to the server that bootstrapped the datacenter, and put the \
         content of the file acl-bootstrap-secret from its data directory in the header X-Carrack-Bootstrap-Secret \
         (`carrack acl bootstrap --secret @FILE`)",
    ))
}

/// Returns the reset index that allows another bootstrap, if an operator has written it to the reset file in the data
/// directory.
fn read_reset_index(request: &RequestContext, bootstrapped: Revision) -> Result<u64, HttpError> {
    let refused = || HttpError::from(Rejection::AclBootstrapped { reset_index: bootstrapped.0 });
    let text = request
        .api_state
        .context
        .data_directory
        .bootstrap_reset()
        .map_err(data_directory_error)?
        .ok_or_else(refused)?;
    let text = text.trim();

    match text.parse() {
        Ok(index) if index == bootstrapped.0 => Ok(index),
        _ => Err(HttpError::PermissionDenied(format!(
            "the file {BOOTSTRAP_RESET} in the data directory of this server contains `{}`, but the reset index is {}",
            Redacted::new(text),
            bootstrapped.0
        ))),
    }
}

fn data_directory_error(error: DataDirectoryError) -> HttpError {
    HttpError::Internal(format_chain(&error))
}
