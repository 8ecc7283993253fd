//! Resolves service names from the command line to a namespace, and prints names in a form that can be typed back.
//!
//! Servers use the canonical form, in which a bare `web` always means `default/web`. On the command line, a bare name
//! belongs to the user's namespace: the one from `--namespace` or the environment, otherwise the token's.
//! [`ServiceArg`] and `ServiceNameFormat` convert between the two forms.

use std::{fmt, str::FromStr};

use carrack_authority::spiffe::{DEFAULT_NAMESPACE, Name, SpiffeError, SpiffeId, SpiffePath};
use carrack_client::endpoints::READ_OWN_TOKEN;

use crate::{client::Client, error::CliError};

/// The namespace that `--namespace` or the environment selects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NamespaceSelection {
    /// The user selected no namespace.
    Unnamed,
    /// All namespaces, selected with `*`. Valid only for commands that list objects.
    All,
    /// One namespace.
    One(Name),
}

impl NamespaceSelection {
    /// Parses the value of `--namespace` or its environment variable. The caller must have validated the value.
    pub(crate) fn from_validated(text: Option<&str>) -> Self {
        text.map_or(Self::Unnamed, |text| Name::parse_namespace(text).map_or(Self::All, Self::One))
    }

    /// Returns the selected namespace, for an operation that acts on at most one. `*` is a usage error.
    pub fn single(&self) -> Result<Option<&Name>, CliError> {
        match self {
            Self::Unnamed => Ok(None),
            Self::One(namespace) => Ok(Some(namespace)),
            Self::All => Err(CliError::usage(
                "`*` stands for all namespaces, and is valid only for list commands",
                "select a single namespace with --namespace or CARRACK_NAMESPACE",
            )),
        }
    }

    /// Returns the selected namespace, unless it is `default` or `*`.
    pub fn non_default(&self) -> Option<&Name> {
        match self {
            Self::One(namespace) if !namespace.is_default() => Some(namespace),
            Self::One(_) | Self::Unnamed | Self::All => None,
        }
    }
}

/// A service name as the user typed it. [`Name`] alone cannot distinguish `default/web` from `web`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceArg {
    name: Name,
    is_qualified: bool,
}

impl FromStr for ServiceArg {
    type Err = SpiffeError;

    fn from_str(text: &str) -> Result<Self, SpiffeError> {
        Ok(Self { name: Name::parse_service("service", text)?, is_qualified: text.contains('/') })
    }
}

impl From<Name> for ServiceArg {
    fn from(name: Name) -> Self {
        Self { is_qualified: name.as_str().contains('/'), name }
    }
}

impl fmt::Display for ServiceArg {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.namespace() {
            Some(namespace) => write!(f, "{namespace}/{}", self.name.local()),
            None => self.name.fmt(f),
        }
    }
}

impl ServiceArg {
    /// Returns the service name before the user's namespace is applied. Output file names are derived from it.
    pub const fn unresolved(&self) -> &Name {
        &self.name
    }

    /// Returns the namespace that the user typed as part of the name, if any.
    pub fn namespace(&self) -> Option<&str> {
        self.is_qualified.then(|| self.name.namespace())
    }

    /// Returns the canonical name, for commands that have no token. A bare name belongs to the selected namespace, or
    /// else to `default`.
    pub fn resolve_in(&self, selection: &NamespaceSelection) -> Result<Name, CliError> {
        if self.is_qualified {
            return Ok(self.name.clone());
        }
        Ok(selection.single()?.map_or_else(|| self.name.clone(), |namespace| self.name.within(namespace)))
    }

    /// Returns the canonical name. A bare name belongs to the selected namespace, or else to the token's namespace.
    pub async fn resolve(&self, client: &Client) -> Result<Name, CliError> {
        match client.selection() {
            NamespaceSelection::Unnamed if !self.is_qualified => Ok(self.name.within(&token_namespace(client).await?)),
            selection => self.resolve_in(&selection),
        }
    }
}

async fn token_namespace(client: &Client) -> Result<Name, CliError> {
    if !client.has_token() {
        return Ok(Name::default_namespace());
    }

    match client.send(READ_OWN_TOKEN.request()).await {
        Ok(token) => {
            let namespace = token.tenancy.namespace.as_deref().and_then(|name| Name::parse_namespace(name).ok());
            Ok(namespace.unwrap_or_else(Name::default_namespace))
        }
        // An unknown token has no namespace. The command's own request reports that the token is invalid.
        Err(CliError::Refused { status: 401 | 403 | 404, .. }) => Ok(Name::default_namespace()),
        Err(error) => Err(error),
    }
}

/// How human-readable output prints services of the `default` namespace. Other services always include their namespace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ServiceNameFormat {
    /// Print the bare name, such as `web`. Used for users whose namespace is `default`.
    #[default]
    Bare,
    /// Print the qualified name, such as `default/web`, which means the same service to every user.
    Qualified,
}

impl ServiceNameFormat {
    /// Returns the name format for this user. Looks up the token's namespace if none was selected.
    pub async fn for_user(client: &Client) -> Self {
        let selection = client.selection();
        if selection != NamespaceSelection::Unnamed {
            return Self::for_selection(&selection);
        }

        match token_namespace(client).await {
            Ok(namespace) if namespace.is_default() => Self::Bare,
            // A qualified name is correct in every namespace, so a failed lookup does not need to fail the command.
            Ok(_) | Err(_) => Self::Qualified,
        }
    }

    /// Returns the name format without a token lookup, for commands that have no token or print only objects of the
    /// user's own namespace.
    pub fn for_selection(selection: &NamespaceSelection) -> Self {
        if *selection == NamespaceSelection::All || selection.non_default().is_some() {
            Self::Qualified
        } else {
            Self::Bare
        }
    }

    /// Formats a canonical service name or wildcard. A SPIFFE ID is returned unchanged.
    pub fn format(self, service: &str) -> String {
        if self == Self::Bare || service.contains('/') {
            service.to_owned()
        } else {
            format!("{DEFAULT_NAMESPACE}/{service}")
        }
    }

    /// Formats a name whose namespace is in a separate field. An empty namespace means `default`.
    pub fn format_in(self, namespace: &str, name: &str) -> String {
        if matches!(namespace, "" | DEFAULT_NAMESPACE) { self.format(name) } else { format!("{namespace}/{name}") }
    }
}

/// Returns whether a canonical service name is in the selected namespace. Always true if no single namespace is
/// selected.
pub fn is_in_selected_namespace(service: &str, client: &Client) -> bool {
    let service_namespace = service.split_once('/').map_or(DEFAULT_NAMESPACE, |(namespace, _)| namespace);
    client.listed_namespace().is_none_or(|namespace| namespace.as_str() == service_namespace)
}

/// Like [`is_in_selected_namespace`], for the identity in a certificate. Identities that are not services count as
/// `default`.
pub fn is_identity_in_selected_namespace(identity: &str, client: &Client) -> bool {
    match identity.parse() {
        Ok(SpiffeId { path: SpiffePath::Service { service, .. }, .. }) => {
            is_in_selected_namespace(service.as_str(), client)
        }
        Ok(_) | Err(_) => client.selection().non_default().is_none(),
    }
}

/// Returns the error for an object that was specified by ID and is outside the selected namespace.
pub fn outside_namespace(object: &str, client: &Client) -> CliError {
    let namespace = client.listed_namespace().unwrap_or_else(Name::default_namespace);
    CliError::usage(
        format!("nothing was changed: {object} is not in the namespace `{namespace}`"),
        "select the correct namespace with --namespace, or omit the flag and unset CARRACK_NAMESPACE and \
         CONSUL_NAMESPACE",
    )
}
