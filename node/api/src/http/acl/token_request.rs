//! Parses token requests in Consul's JSON format, and validates them against the state.

use std::time::Duration;

use carrack_authority::{
    State,
    acl::{AccessorId, RoleId, Token, annotations::WrittenForm, token::secret_digest},
    id::Revision,
    spiffe::Name,
    time::Timestamp,
};
use carrack_base::json_fields::Fields;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};
use uuid::Uuid;

use super::{
    links::{Identities, LinkRef, identities, links, namespace, policies, roles},
    written_form,
};
use crate::http::{error::HttpError, request::parameters::parse_uuid};

/// The minimum TTL of an expiring token. It matches Consul's `ACLTokenMinExpirationTTL`.
const EXPIRATION_MIN: Duration = Duration::from_secs(60);
/// Fields that the server sets. They are ignored in requests, because Consul clients send them back unchanged.
const READ_ONLY: [&str; 6] =
    ["CreateTime", "Hash", "CreateIndex", "ModifyIndex", "ExpandedPolicies", "NamespaceDefaults"];
/// Fields of Consul's tokens that carrack does not support.
const UNSUPPORTED_FIELDS: [&str; 2] = ["Partition", "AuthMethodNamespace"];

/// The requested expiry of a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Expiration {
    Never,
    After(Duration),
    At(Timestamp),
}

/// A token as parsed from a request body.
#[derive(Debug)]
pub(crate) struct TokenDraft {
    /// The accessor id, if the client chose one.
    pub(crate) accessor: Option<Uuid>,
    /// The namespace, if the client specified one.
    pub(crate) namespace: Option<Name>,
    /// The secret, if the client chose one.
    pub(crate) secret: Option<Uuid>,
    description: String,
    policies: Vec<LinkRef>,
    roles: Vec<LinkRef>,
    identities: Identities,
    pub(crate) is_local: Option<bool>,
    /// The auth method that the client sent back. Only a login can set it.
    auth_method: Option<String>,
    expiration: Expiration,
    pub(crate) form: WrittenForm,
}

impl TokenDraft {
    /// Parses a request body.
    pub(crate) fn read(body: &[u8]) -> Result<Self, HttpError> {
        let mut fields = Fields::from_body("the token", body)?;
        let mut draft = Self {
            form: written_form::read(&fields),
            accessor: accessor(&mut fields)?,
            namespace: namespace(&mut fields)?,
            secret: uuid(&mut fields, "SecretID")?,
            description: fields.text("Description")?.unwrap_or_default(),
            policies: links(&mut fields, "Policies", "policy")?,
            roles: links(&mut fields, "Roles", "role")?,
            identities: identities(&mut fields, "token")?,
            is_local: fields.flag("Local")?,
            auth_method: fields.non_empty_text("AuthMethod")?,
            expiration: expiration(&mut fields)?,
        };
        draft.form.templates.clone_from(&draft.identities.templates);
        for name in UNSUPPORTED_FIELDS {
            fields.refuse_unless_empty(name)?;
        }
        // Consul 1.22.7 added this label. It has no effect on permissions, and is not stored.
        fields.text("Name")?;
        fields.ignore(&READ_ONLY);
        fields.finish()?;
        Ok(draft)
    }

    /// Validates the parsed request, and converts it into a new ACL token.
    pub(crate) fn into_new(
        self,
        state: &State,
        namespace: &Name,
        accessor: Uuid,
        secret: &Uuid,
        now: Timestamp,
    ) -> Result<Token, HttpError> {
        if accessor == AccessorId::ANONYMOUS.0 {
            return Err(HttpError::BadRequest("Invalid Token: AccessorID is already in use".into()));
        }
        if self.auth_method.is_some() {
            return Err(HttpError::BadRequest("AuthMethod field is disallowed outside of Login".into()));
        }
        let expires_at = self.expiration.from(now);
        if let Some(end) = expires_at.filter(|end| *end < now.plus(EXPIRATION_MIN)) {
            let left = end.since(now).as_secs();
            let text = format!("expiration time cannot be less than 1m0s in the future (was {left}s)");
            return Err(HttpError::BadRequest(text));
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
    pub(crate) fn into_updated(self, state: &State, former: &Token) -> Result<Token, HttpError> {
        let bad = |text: String| HttpError::BadRequest(text);
        if self.accessor.is_some_and(|accessor| accessor != former.accessor.0) {
            return Err(bad("Token Accessor ID in URL and payload do not match".into()));
        }
        if self.secret.is_some_and(|secret| secret_digest(&secret) != former.secret) {
            return Err(bad("Changing a token's SecretID is not permitted".into()));
        }
        if self.is_local.is_some_and(|is_local| is_local != former.is_local) {
            return Err(bad(format!("cannot toggle local mode of {}", former.accessor)));
        }
        let auth_method = former.auth_method.as_ref().map(Name::as_str);
        if self.auth_method.is_some() && self.auth_method.as_deref() != auth_method {
            return Err(bad(format!("Cannot change AuthMethod of {}", former.accessor)));
        }
        let namespace = state.namespace_of(former);
        if self.namespace.is_some_and(|named| named != namespace) {
            return Err(bad(format!("Cannot change the Namespace of {}, which is `{namespace}`", former.accessor)));
        }
        let (service_identities, node_identities) = self.identities.in_namespace(&namespace)?;
        let expires_at = self.expiration.from(former.created_at);
        if expires_at.is_some() && expires_at.map(Timestamp::seconds) != former.expires_at.map(Timestamp::seconds) {
            return Err(bad("Cannot change expiration time".into()));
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
pub(crate) fn with_namespace(
    mut roles: Vec<RoleId>,
    state: &State,
    namespace: &Name,
) -> Result<Vec<RoleId>, HttpError> {
    if namespace.is_default() {
        return Ok(roles);
    }
    let unknown = || {
        HttpError::BadRequest(format!(
            "Namespace `{namespace}` does not exist: create it with `carrack namespace create`"
        ))
    };
    roles.push(state.namespace(namespace.as_str()).ok_or_else(unknown)?.id);
    Ok(roles)
}

impl Expiration {
    fn from(self, begin: Timestamp) -> Option<Timestamp> {
        match self {
            Self::Never => None,
            Self::After(span) => Some(begin.plus(span)),
            Self::At(end) => Some(end),
        }
    }
}

/// Parses a UUID that the client chose. Errors never quote the value, because it may be a secret.
pub(crate) fn uuid(fields: &mut Fields, name: &'static str) -> Result<Option<Uuid>, HttpError> {
    uuid_or(fields, name, None)
}

/// Parses `AccessorID` like [`uuid()`], but also accepts the anonymous token's reserved id, which clients send when
/// they update that token.
fn accessor(fields: &mut Fields) -> Result<Option<Uuid>, HttpError> {
    uuid_or(fields, "AccessorID", Some(AccessorId::ANONYMOUS.0))
}

fn uuid_or(fields: &mut Fields, name: &'static str, reserved: Option<Uuid>) -> Result<Option<Uuid>, HttpError> {
    let Some(text) = fields.non_empty_text(name)? else { return Ok(None) };
    let uuid = parse_uuid(&text).filter(|uuid| !uuid.is_nil());
    match uuid {
        Some(uuid) if uuid.as_u128() >= 256 || Some(uuid) == reserved => Ok(Some(uuid)),
        Some(_) => Err(HttpError::BadRequest(format!(
            "Invalid Token: UUIDs with the prefix 00000000-0000-0000-0000-0000000000 are reserved ({name})"
        ))),
        None => Err(HttpError::BadRequest(format!("Invalid Token: {name} is not a UUID"))),
    }
}

fn expiration(fields: &mut Fields) -> Result<Expiration, HttpError> {
    let span = fields.duration("ExpirationTTL")?;
    let end = fields.non_empty_text("ExpirationTime")?.map(|text| parse_time(&text)).transpose()?;
    match (span, end.filter(|end| *end != Timestamp::EPOCH)) {
        (Some(_), Some(_)) => {
            Err(HttpError::BadRequest("Expiration TTL and Expiration Time cannot both be set".into()))
        }
        (Some(span), None) => Ok(Expiration::After(span)),
        (None, Some(end)) => Ok(Expiration::At(end)),
        (None, None) => Ok(Expiration::Never),
    }
}

/// Parses an RFC 3339 time. Go's zero time (the year 1) becomes the epoch, which means that no time is set.
fn parse_time(text: &str) -> Result<Timestamp, HttpError> {
    let date = OffsetDateTime::parse(text, &Rfc3339);
    date.map(Timestamp::from_date_time)
        .map_err(|_| HttpError::BadRequest("ExpirationTime is not a time in the form 2026-11-22T20:00:00Z".into()))
}
