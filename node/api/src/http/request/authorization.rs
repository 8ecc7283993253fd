//! Authenticates and authorizes HTTP requests. Each route declares the permission that it requires, and the check runs
//! against a single version of the state. A name in the path is parsed once, and the permission is checked on the
//! parsed value. Error messages use Consul's wording, because Consul clients match on it.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    State,
    access::{
        acl::{AccessorId, Token, policy::GLOBAL_MANAGEMENT},
        intention::Party,
    },
    spiffe::Name,
    time::Timestamp,
};
use carrack_client::endpoints::AS_ADMINISTRATOR;
use carrack_http::{
    error::HttpError,
    request::{
        parameters::{Parameters, PresentedSecret},
        path::parse_path_service,
        permission::RequiredPermission,
    },
};
use carrack_server::issuance::service::TOKEN_IS_STALE;
use subtle::ConstantTimeEq;

use crate::http::intention::parties::party;

/// The permission that a route requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoutePermission {
    /// No permission. The route is public and ignores any token.
    Public,
    /// Any valid token. The handler authorizes it against the resources that the request names.
    AnyToken,
    /// `service:write` on the service that the path names.
    ServiceWrite,
    /// `intention:read` on the destination that the path names.
    IntentionRead,
    /// `intention:write` on the destination that the path names.
    IntentionWrite,
    /// `operator:read`
    OperatorRead,
    /// `operator:write`
    OperatorWrite,
    /// `operator:read`, or with `?as-administrator`, `acl:write` in the request's namespace. The handler must confine
    /// its response to [`Caller::administered_namespace`].
    OperatorOrAdministrator,
    /// Like [`Self::OperatorOrAdministrator`], or `acl:read` in a namespace that has DNS suffixes. The handler checks
    /// which namespace.
    NamesRead,
    /// `operator:write`, or `acl:write` in a namespace that has DNS suffixes.
    NamesWrite,
    /// `acl:read` in the namespace `default`.
    AclRead,
    /// `acl:write` in the namespace `default`.
    AclWrite,
    /// `acl:read` in the request's namespace.
    AclReadScoped,
    /// `acl:write` in the request's namespace.
    AclWriteScoped,
    /// `namespace:read` on the namespace that the path names.
    NamespaceRead,
    /// `namespace:write` on the namespace that the path names.
    NamespaceWrite,
    /// `agent:read` on the node that receives the request.
    AgentRead,
    /// `audit:read`
    AuditRead,
    /// A management token: one with the `global-management` policy.
    Management,
}

impl RoutePermission {
    /// Returns the permission's name as it appears in Consul's error messages, or `None` if the route requires no
    /// specific permission.
    pub const fn permission(self) -> Option<&'static str> {
        match self {
            Self::Public | Self::AnyToken => None,
            Self::ServiceWrite => Some("service:write"),
            Self::IntentionRead => Some("intention:read"),
            Self::IntentionWrite => Some("intention:write"),
            Self::OperatorRead | Self::OperatorOrAdministrator | Self::NamesRead => Some("operator:read"),
            Self::OperatorWrite | Self::NamesWrite => Some("operator:write"),
            Self::AclRead | Self::AclReadScoped => Some("acl:read"),
            Self::AclWrite | Self::AclWriteScoped => Some("acl:write"),
            Self::NamespaceRead => Some("namespace:read"),
            Self::NamespaceWrite => Some("namespace:write"),
            Self::AgentRead => Some("agent:read"),
            Self::AuditRead => Some("audit:read"),
            Self::Management => Some(GLOBAL_MANAGEMENT),
        }
    }
}

/// The parsed path variable. It is parsed only once, so the permission check and the handler use the same value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PathVariable {
    /// The path has no variable.
    None,
    Service(Name),
    /// An intention destination.
    Destination(Party),
    Namespace(Name),
    /// An ID or name that the route's permission does not depend on.
    Text(String),
}

impl PathVariable {
    /// Parses a path variable as the type that the route's permission applies to. An unqualified name belongs to the
    /// request's namespace.
    pub fn parse(permission: RoutePermission, text: Option<&str>, namespace: &Name) -> Result<Self, HttpError> {
        let Some(text) = text else { return Ok(Self::None) };
        match permission {
            RoutePermission::ServiceWrite => parse_path_service(text).map(|name| Self::Service(name.within(namespace))),
            RoutePermission::IntentionRead | RoutePermission::IntentionWrite => {
                party("the name", text, namespace).map(Self::Destination)
            }
            RoutePermission::NamespaceRead | RoutePermission::NamespaceWrite => {
                let name = Name::parse_namespace(&text.to_ascii_lowercase());
                name.map(Self::Namespace).map_err(|error| HttpError::BadRequest(error.to_string()))
            }
            _ => Ok(Self::Text(text.to_owned())),
        }
    }
}

/// The authenticated sender of a request.
#[derive(Clone, Debug)]
pub enum Caller {
    /// The request has no token, and the anonymous token has no permissions.
    Anonymous,
    /// The token that matches the presented secret. If the request has no secret, this is the anonymous token, provided
    /// that it has permissions.
    Token(Arc<Token>),
}

impl Caller {
    /// Authenticates the caller. An unknown secret is an error; it does not fall back to the anonymous token.
    pub fn identify(secret: Option<&PresentedSecret>, state: &State, now: Timestamp) -> Result<Self, HttpError> {
        let Some(secret) = secret else {
            let anonymous = state.access().acl().token(AccessorId::ANONYMOUS, now);
            // Once written, the anonymous token stays in the state even if it has no policy, so check that it grants
            // something.
            let anonymous = anonymous.filter(|token| state.authorizer(token).allows_something());
            return Ok(anonymous.map_or(Self::Anonymous, |token| Self::Token(token.clone())));
        };

        let digest = secret.digest().ok_or(HttpError::AclNotFound)?;
        let token = state.access().acl().token_by_secret(&digest, now).ok_or(HttpError::AclNotFound)?;
        // The lookup time depends only on the digest, which an attacker cannot choose. The final comparison is
        // constant-time.
        let is_equal = bool::from(token.secret.0.ct_eq(&digest.0));
        if is_equal { Ok(Self::Token(token.clone())) } else { Err(HttpError::AclNotFound) }
    }

    /// Returns an error if the caller lacks the permission.
    pub fn require(&self, required: RequiredPermission<'_>, state: &State) -> Result<(), HttpError> {
        match self {
            Self::Anonymous => Err(required.refusal(None)),
            Self::Token(token) => required.check(token.accessor, &state.authorizer(token)),
        }
    }

    /// Returns the namespace to which `?as-administrator` confines a list, or `None` without that parameter. Returns an
    /// error if the caller does not administer the namespace.
    pub fn administered_namespace(&self, parameters: &Parameters, state: &State) -> Result<Option<Name>, HttpError> {
        if !parameters.flag(AS_ADMINISTRATOR.name)? {
            return Ok(None);
        }

        let namespace = parameters.single_namespace()?.cloned().unwrap_or_else(Name::default_namespace);
        self.require(RequiredPermission::AclWrite(&namespace), state)?;
        Ok(Some(namespace))
    }

    /// Returns the caller's token, or an error if the caller is anonymous.
    pub fn token(&self) -> Result<&Arc<Token>, HttpError> {
        match self {
            Self::Anonymous => Err(RequiredPermission::AnyToken.refusal(None)),
            Self::Token(token) => Ok(token),
        }
    }

    /// Returns the accessor ID (the public identifier) of the caller's token.
    pub fn accessor(&self) -> Option<AccessorId> {
        match self {
            Self::Anonymous => None,
            Self::Token(token) => Some(token.accessor),
        }
    }
}

/// Returns the request's namespace: the one that the request names, or else that of the caller's token.
pub(crate) fn request_namespace(parameters: &Parameters, state: &State, now: Timestamp) -> Name {
    let of_token = || {
        let token = state.access().acl().token_by_secret(&parameters.secret.as_ref()?.digest()?, now)?;
        Some(state.access().namespace_of(token))
    };
    parameters.namespace.clone().or_else(of_token).unwrap_or_else(Name::default_namespace)
}

/// The inputs to a permission check that come from the node rather than from the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuthorizationContext<'a> {
    /// The name of the node that received the request.
    pub node: &'a Name,
    /// The current cluster time.
    pub now: Timestamp,
    /// How long a secondary datacenter keeps accepting replicated tokens after its last contact with the primary.
    /// `None` means no limit.
    pub token_staleness_max: Option<Duration>,
}

impl RoutePermission {
    /// Authenticates the caller, and returns an error if the caller lacks this permission.
    pub fn check(
        self,
        parameters: &Parameters,
        namespace: &Name,
        variable: &PathVariable,
        state: &State,
        context: AuthorizationContext<'_>,
    ) -> Result<Caller, HttpError> {
        let default_namespace = Name::default_namespace();
        let required = required_permission(self, variable, context.node, [&default_namespace, namespace])?;
        let required = match required {
            None => return Ok(Caller::Anonymous),
            // `forwarding::inbound` admits a server's identity only on the routes that declare it.
            Some(RequiredPermission::OperatorRead) if matches!(parameters.secret, Some(PresentedSecret::Server)) => {
                return Ok(Caller::Anonymous);
            }
            Some(RequiredPermission::AclRead(_)) if self == Self::AclReadScoped && parameters.is_of_every_namespace => {
                RequiredPermission::AclReadAnyNamespace
            }
            Some(_) if self.admits_administrators() && parameters.flag(AS_ADMINISTRATOR.name)? => {
                RequiredPermission::AclWrite(namespace)
            }
            Some(required) => required,
        };

        let caller = Caller::identify(parameters.secret.as_ref(), state, context.now)?;
        if let Caller::Token(token) = &caller
            && state.is_stale(token, context.now, context.token_staleness_max)
        {
            return Err(HttpError::PermissionDenied(TOKEN_IS_STALE.into()));
        }

        match caller.require(required, state) {
            Err(denial) if !self.is_delegated_to(&caller, state) => Err(denial),
            _ => Ok(caller),
        }
    }

    fn admits_administrators(self) -> bool {
        matches!(self, Self::OperatorOrAdministrator | Self::NamesRead)
    }

    fn is_delegated_to(self, caller: &Caller, state: &State) -> bool {
        let (Self::NamesRead | Self::NamesWrite, Caller::Token(token)) = (self, caller) else { return false };
        let authorizer = state.authorizer(token);

        state.issuance().named_services().delegated_namespaces().any(|namespace| {
            if self == Self::NamesWrite { authorizer.acl_write(&namespace) } else { authorizer.acl_read(&namespace) }
        })
    }
}

/// Returns the permission that a route requires for this path variable, or `None` if the route is public.
fn required_permission<'a>(
    permission: RoutePermission,
    variable: &'a PathVariable,
    node: &'a Name,
    [default_namespace, namespace]: [&'a Name; 2],
) -> Result<Option<RequiredPermission<'a>>, HttpError> {
    Ok(Some(match (permission, variable) {
        (RoutePermission::Public, _) => return Ok(None),
        (RoutePermission::AnyToken, _) => RequiredPermission::AnyToken,
        (RoutePermission::ServiceWrite, PathVariable::Service(service)) => RequiredPermission::ServiceWrite(service),
        (RoutePermission::IntentionRead, PathVariable::Destination(destination)) => {
            RequiredPermission::IntentionRead(destination)
        }
        (RoutePermission::IntentionWrite, PathVariable::Destination(destination)) => {
            RequiredPermission::IntentionWrite(destination)
        }
        (RoutePermission::OperatorRead | RoutePermission::OperatorOrAdministrator | RoutePermission::NamesRead, _) => {
            RequiredPermission::OperatorRead
        }
        (RoutePermission::OperatorWrite | RoutePermission::NamesWrite, _) => RequiredPermission::OperatorWrite,
        (RoutePermission::AclRead, _) => RequiredPermission::AclRead(default_namespace),
        (RoutePermission::AclWrite, _) => RequiredPermission::AclWrite(default_namespace),
        (RoutePermission::AclReadScoped, _) => RequiredPermission::AclRead(namespace),
        (RoutePermission::AclWriteScoped, _) => RequiredPermission::AclWrite(namespace),
        (RoutePermission::NamespaceRead, PathVariable::Namespace(name)) => RequiredPermission::NamespaceRead(name),
        (RoutePermission::NamespaceWrite, PathVariable::Namespace(name)) => RequiredPermission::NamespaceWrite(name),
        (RoutePermission::AgentRead, _) => RequiredPermission::AgentRead(node),
        (RoutePermission::AuditRead, _) => RequiredPermission::AuditRead,
        (RoutePermission::Management, _) => RequiredPermission::Management,
        (
            RoutePermission::ServiceWrite
            | RoutePermission::IntentionRead
            | RoutePermission::IntentionWrite
            | RoutePermission::NamespaceRead
            | RoutePermission::NamespaceWrite,
            _,
        ) => {
            return Err(HttpError::Internal(
                "the request path does not name the resource on which the route's permission must be checked".into(),
            ));
        }
    }))
}
