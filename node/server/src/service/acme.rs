//! Creates and lists the credentials with which ACME clients register their accounts.

use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use carrack_authority::{
    Command, Rejection, State,
    access::{
        acl::AccessorId,
        acme::{AcmeCommand, AcmeCredential, AcmeExtension, NewCredential},
    },
    roots::root::SealedKey,
    spiffe::Name,
    time::format_go_duration,
};
use carrack_client::{
    acl::{ServiceIdentityEntry, TokenRequest},
    acme::{AcmeCredentialEntry, NewAcmeCredential},
    warning::{Warning, WarningCode},
};
use carrack_ports::error_chain::format_chain;
use uuid::Uuid;

use super::{ServiceError, Session, acl::tokens::TokenDraft, parse_namespace, people::creator_of, random_uuid};
use crate::{acme, context::ServerContext, keys::AcmeKey};

/// The shortest `LeafCertTTL` with which a client that checks once a day can miss one renewal.
const DAILY_RENEWAL_TTL_MIN: Duration = Duration::from_secs(72 * 3600);

pub fn entry(credential: &AcmeCredential, state: &State) -> AcmeCredentialEntry {
    let token = state.access().acl().token(credential.id, state.now());
    AcmeCredentialEntry {
        key_id: credential.id.to_string(),
        service: credential.service.to_string(),
        description: token.map(|token| token.description.clone()).unwrap_or_default(),
        create_time: token.map(|token| token.created_at.floor_to_second().to_string()).unwrap_or_default(),
        creator: token.and_then(|token| creator_of(token, state)),
        include_common_name: state.access().acme().includes_common_name(credential.id),
        accounts: state.access().acme().accounts_of(credential.id).count(),
        certificates_in_use: state.issuance().acme_leaves_in_use(credential).count(),
    }
}

/// Derives an ID from an idempotency key. The hash keeps a client from choosing the ID of a deleted credential in
/// another `scope`, which still identifies that credential's certificates.
pub fn idempotent_id(scope: &str, idempotency_key: Uuid) -> Uuid {
    let hash = digest(&SHA256, &[idempotency_key.as_bytes(), scope.as_bytes()].concat());
    let bytes = hash.as_ref().first_chunk().expect("a SHA-256 hash is longer than a UUID");
    uuid::Builder::from_random_bytes(*bytes).into_uuid()
}

/// Creates a credential and its local token. The token's secret is discarded, so only ACME can use the token.
pub async fn create(
    session: &dyn Session,
    acme_key: &AcmeKey,
    service: Name,
    description: Option<String>,
    includes_common_name: bool,
    idempotency_key: Option<Uuid>,
) -> Result<NewAcmeCredential, ServiceError> {
    let server = session.server();
    let view = session.committed_view().await?;
    let state = view.state();
    let namespace = parse_namespace(service.namespace())?;

    // The state machine refuses a concurrent duplicate.
    let key_id = idempotency_key.map_or_else(|| random_uuid(server), |key| idempotent_id(service.as_str(), key));
    if state.access().acme().credential(AccessorId(key_id)).is_some() {
        let what = format!("the ACME credential {key_id} with this IdempotencyKey");
        return Err(Rejection::AlreadyExists { what }.into());
    }

    let draft = TokenDraft::new(TokenRequest {
        description: description.unwrap_or_else(|| format!("ACME credential of {service}")),
        service_identities: vec![ServiceIdentityEntry {
            service_name: service.local().into(),
            datacenters: Vec::new(),
        }],
        local: Some(true),
        ..TokenRequest::default()
    })?;
    let token = draft.into_new(state, &namespace, key_id, &random_uuid(server), session.now())?;

    let mut credential = AcmeCredential { id: token.accessor, service, salt: [0; 32], is_exposed: false };
    server.entropy.fill(&mut credential.salt);
    let key = state.access().acme().key().is_none().then(|| generate_key(server, acme_key, state)).transpose()?;
    let new = NewCredential { token, credential: credential.clone(), key };

    let mut proposed = session.propose(Command::Acme(AcmeCommand::CreateCredential(Box::new(new)))).await?;
    if includes_common_name {
        proposed =
            session.propose(Command::Acme(AcmeCommand::Extend(credential.id.0, AcmeExtension::CommonName))).await?;
    }

    let state = &session.latest_state_after(proposed.index).await.state;
    let mac_key = acme_key.mac_key(state, &credential).map_err(|problem| {
        ServiceError::Unavailable(format!("{}; delete the unusable credential {}", problem.detail, credential.id))
    })?;
    let directory_url = acme::directory_url(server, state, &credential);
    Ok(NewAcmeCredential {
        warnings: warnings(state, &credential, directory_url.is_some()).into(),
        credential: entry(&credential, state),
        directory_url,
        mac_key: URL_SAFE_NO_PAD.encode(*mac_key).into(),
    })
}

fn warnings(state: &State, credential: &AcmeCredential, has_directory: bool) -> Vec<Warning> {
    let record = state.issuance().named_services().for_service(&credential.service);
    let mut names = record.into_iter().flat_map(|record| &record.names);
    let ttl = record.and_then(|record| record.ttl()).unwrap_or_else(|| state.roots().default_leaf_ttl());
    let ttl = ttl.min(state.roots().ca_config().config.leaf_ttl);

    let lacks_common_name = state.access().acme().includes_common_name(credential.id)
        && record.and_then(|record| record.common_name()).is_none();
    let no_common_name = lacks_common_name.then(|| {
        "The service has no common name. An operator can set one with `carrack service names SERVICE --common-name`.".into()
    });

    // An unknown name is not repeated, because it may be a secret that was passed as the wrong argument.
    let no_names = (!names.any(|name| name.as_dns().is_some() || name.as_network().is_some())).then(|| {
        "The service has no DNS name to order. An operator can add one with `carrack service names SERVICE --dns NAME`."
            .into()
    });
    let short_ttl = (ttl < DAILY_RENEWAL_TTL_MIN).then(|| {
        let interval = format_go_duration(ttl / 6);
        let ttl = format_go_duration(ttl);
        format!("The lifetime is {ttl}, so daily renewal is too rare. Make the client check at least every {interval}.")
    });
    let no_directory =
        (!has_directory).then(|| "This server has no HTTPS listener. Set `listen.https` to serve ACME.".into());

    [no_names, no_common_name, short_ttl, no_directory]
        .into_iter()
        .flatten()
        .map(|message: String| Warning::new(WarningCode::AcmeSetup, message))
        .collect()
}

fn generate_key(server: &ServerContext, key: &AcmeKey, state: &State) -> Result<SealedKey, ServiceError> {
    key.generate(state, &*server.entropy).map_err(|error| ServiceError::Internal(format_chain(&error)))
}
