//! Parses token requests in Consul's JSON format, and validates them against the state.

use std::time::Duration;

use carrack_authority::{
    State,
    access::acl::{
        AccessorId, RoleId, Token, annotations::WrittenForm, secrets::EncryptedSecret, token::secret_digest,
    },
    id::Revision,
    spiffe::{DEFAULT_NAMESPACE, Name},
    time::Timestamp,
};
use carrack_base::{identifiers::parse_uuid, keys::token_secrets::TokenCipher};
use carrack_client::{
    acl::{IdentityFields, TokenRequest},
    value::Secret,
};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};
use uuid::Uuid;

use super::{
    links::{Identities, LinkRef, identities, links, namespace, policies, roles},
    written_form,
};
use crate::{
    context::ServerContext,
    service::{ServiceError, login::oidc},
};

/// The minimum TTL of an expiring token. It matches Consul's `ACLTokenMinExpirationTTL`.
const EXPIRATION_MIN: Duration = Duration::from_secs(60);

/// The requested expiry of a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Expiration {
    Never,
    After(Duration),
    At(Timestamp),
}

/// A token as parsed from a request body.
#[derive(Debug)]
pub struct TokenDraft {
    /// The accessor id, if the client chose one.
    pub accessor: Option<Uuid>,
    /// The namespace, if the client specified one.
    pub namespace: Option<Name>,
    /// The secret, if the client chose one.
    pub secret: Option<Uuid>,
    description: String,
    policies: Vec<LinkRef>,
    roles: Vec<LinkRef>,
    identities: Identities,
    pub is_local: Option<bool>,
    /// The auth method that the client sent back. Only a login can set it.
    auth_method: Option<String>,
    expiration: Expiration,
    pub form: WrittenForm,
}

impl TokenDraft {
    pub fn new(request: TokenRequest) -> Result<Self, ServiceError> {
        let TokenRequest { service_identities, node_identities, templated_policies, .. } = request;
        let identities =
            identities(IdentityFields { service_identities, node_identities, templated_policies }, "token")?;
        let form = written_form::new(request.namespace.as_deref() == Some(DEFAULT_NAMESPACE), request.partition)?;

        Ok(Self {
            form: WrittenForm { templates: identities.templates.clone(), ..form },
            // Clients send the anonymous token's reserved ID when they update that token.
            accessor: chosen_uuid("AccessorID", request.accessor_id.as_deref(), Some(AccessorId::ANONYMOUS.0))?,
            namespace: namespace(request.namespace)?,
            secret: chosen_uuid("SecretID", request.secret_id.as_ref().map(Secret::expose), None)?,
            description: request.description,
            policies: links(request.policies, "policy")?,
            roles: links(request.roles, "role")?,
            identities,
            is_local: request.local,
            auth_method: request.auth_method,
            expiration: expiration(request.expiration_ttl.non_zero(), request.expiration_time)?,
        })
    }

    /// Validates the parsed request, and converts it into a new ACL token.
    pub fn into_new(
        self,
        state: &State,
        namespace: &Name,
        accessor: Uuid,
        secret: &Uuid,
        now: Timestamp,
    ) -> Result<Token, ServiceError> {
        if accessor == AccessorId::ANONYMOUS.0 {
            return Err(ServiceError::Invalid("Invalid Token: AccessorID is already in use".into()));
        }
        if self.auth_method.is_some() {
            return Err(ServiceError::Invalid("AuthMethod field is disallowed outside of Login".into()));
        }

        let expires_at = self.expiration.resolve(now);
        if let Some(expiry) = expires_at.filter(|expiry| *expiry < now.plus(EXPIRATION_MIN)) {
            let remaining = expiry.since(now).as_secs();
            let text = format!("expiration time cannot be less than 1m0s in the future (was {remaining}s)");
            return Err(ServiceError::Invalid(text));
        }

        let (service_identities, node_identities) = self.identities.in_namespace(namespace)?;
        Ok(Token {
            accessor: AccessorId(accessor),
            secret: secret_digest(secret),
            policies: policies(&self.policies, state, namespace, &[])?,
            description: self.description,
            service_identities,
            node_identities,
            roles: with_namespace(roles(&self.roles, state, namespace, &[])?, state, namespace)?,
            auth_method: None,
            is_local: self.is_local.unwrap_or(false),
            expires_at,
            created_at: now,
            created: Revision::default(),
            modified: Revision::default(),
        })
    }

    /// Applies the parsed request to the existing ACL token `former`. The description, the policy and role links and
    /// the identities are replaced. All other fields must be unchanged.
    pub fn into_updated(self, state: &State, former: &Token) -> Result<Token, ServiceError> {
        let invalid = |text: String| ServiceError::Invalid(text);
        if self.accessor.is_some_and(|accessor| accessor != former.accessor.0) {
            return Err(invalid("Token Accessor ID in URL and payload do not match".into()));
        }
        if self.secret.is_some_and(|secret| secret_digest(&secret) != former.secret) {
            return Err(invalid("Changing a token's SecretID is not permitted".into()));
        }
        if self.is_local.is_some_and(|is_local| is_local != former.is_local) {
            return Err(invalid(format!("cannot toggle local mode of {}", former.accessor)));
        }
        let auth_method = former.auth_method.as_ref().map(Name::as_str);
        if self.auth_method.is_some() && self.auth_method.as_deref() != auth_method {
            return Err(invalid(format!("Cannot change AuthMethod of {}", former.accessor)));
        }
        oidc::description::check_update(former, &self.description)?;

        let namespace = state.access().namespace_of(former);
        if self.namespace.is_some_and(|requested| requested != namespace) {
            return Err(invalid(format!("Cannot change the Namespace of {}, which is `{namespace}`", former.accessor)));
        }
        let (service_identities, node_identities) = self.identities.in_namespace(&namespace)?;

        let expires_at = self.expiration.resolve(former.created_at);
        if expires_at.is_some() && expires_at.map(Timestamp::seconds) != former.expires_at.map(Timestamp::seconds) {
            return Err(invalid("Cannot change expiration time".into()));
        }

        Ok(Token {
            policies: policies(&self.policies, state, &namespace, &former.policies)?,
            description: self.description,
            roles: with_namespace(roles(&self.roles, state, &namespace, &former.roles)?, state, &namespace)?,
            service_identities,
            node_identities,
            ..former.clone()
        })
    }
}

/// Appends the record of `namespace` to `roles`, because a token stores its namespace as a role link.
pub fn with_namespace(mut roles: Vec<RoleId>, state: &State, namespace: &Name) -> Result<Vec<RoleId>, ServiceError> {
    if namespace.is_default() {
        return Ok(roles);
    }

    let unknown = || {
        ServiceError::Invalid(format!(
            "Namespace `{namespace}` does not exist: create it with `carrack namespace create`"
        ))
    };
    roles.push(state.access().namespace(namespace.as_str()).ok_or_else(unknown)?.id);
    Ok(roles)
}

impl Expiration {
    fn resolve(self, created_at: Timestamp) -> Option<Timestamp> {
        match self {
            Self::Never => None,
            Self::After(ttl) => Some(created_at.plus(ttl)),
            Self::At(expiry) => Some(expiry),
        }
    }
}

/// Parses a UUID that the client chose. Errors never quote the value, because it may be a secret.
pub fn chosen_uuid(name: &str, text: Option<&str>, reserved: Option<Uuid>) -> Result<Option<Uuid>, ServiceError> {
    let Some(text) = text else { return Ok(None) };
    let uuid = parse_uuid(text).filter(|uuid| !uuid.is_nil());
    match uuid {
        Some(uuid) if uuid.as_u128() >= 256 || Some(uuid) == reserved => Ok(Some(uuid)),
        Some(_) => Err(ServiceError::Invalid(format!(
            "Invalid Token: UUIDs with the prefix 00000000-0000-0000-0000-0000000000 are reserved ({name})"
        ))),
        None => Err(ServiceError::Invalid(format!("Invalid Token: {name} is not a UUID"))),
    }
}

fn expiration(ttl: Option<Duration>, time: Option<String>) -> Result<Expiration, ServiceError> {
    let expiry = time.map(|text| parse_time(&text)).transpose()?;
    match (ttl, expiry.filter(|expiry| *expiry != Timestamp::EPOCH)) {
        (Some(_), Some(_)) => {
            Err(ServiceError::Invalid("Expiration TTL and Expiration Time cannot both be set".into()))
        }
        (Some(ttl), None) => Ok(Expiration::After(ttl)),
        (None, Some(expiry)) => Ok(Expiration::At(expiry)),
        (None, None) => Ok(Expiration::Never),
    }
}

/// Parses an RFC 3339 time. Go's zero time (the year 1) becomes the epoch, which means that no time is set.
fn parse_time(text: &str) -> Result<Timestamp, ServiceError> {
    let date = OffsetDateTime::parse(text, &Rfc3339);
    date.map(Timestamp::from_date_time)
        .map_err(|_| ServiceError::Invalid("ExpirationTime is not a time in the form 2026-11-22T20:00:00Z".into()))
}

/// Encrypts a new token's secret, if the datacenter stores secrets.
pub fn encrypt(
    context: &ServerContext,
    cipher: Option<&TokenCipher>,
    accessor: AccessorId,
    secret: &Uuid,
) -> Result<Option<EncryptedSecret>, ServiceError> {
    let Some(cipher) = cipher else { return Ok(None) };
    let mut nonce = [0; 12];
    context.entropy.fill(&mut nonce);
    Ok(Some(cipher.encrypt(accessor, secret, nonce)?))
}
