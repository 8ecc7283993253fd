//! Ports as the destinations of intentions. An intention for `web:9090` takes precedence over one for `web`.

use std::{num::NonZeroU16, sync::Arc};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Action, Effect, Intention, Party};
use crate::spiffe::{Name, service_name};

/// One port of a service. The name is in lowercase, because destinations are case-insensitive.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ServicePort(Arc<Parts>);

#[derive(Debug, PartialEq, Eq, Hash)]
struct Parts {
    service: Name,
    port: NonZeroU16,
    text: Box<str>,
}

#[derive(Serialize, Deserialize)]
struct StoredPort {
    #[serde(deserialize_with = "service_name")]
    service: Name,
    port: NonZeroU16,
}

impl ServicePort {
    pub fn new(service: &Name, port: NonZeroU16) -> Self {
        let service = service.to_lowercase();
        let text = format!("{service}:{port}").into();
        Self(Arc::new(Parts { service, port, text }))
    }

    pub fn service(&self) -> &Name {
        &self.0.service
    }

    pub fn port(&self) -> NonZeroU16 {
        self.0.port
    }

    /// Returns `SERVICE:PORT`.
    pub fn as_str(&self) -> &str {
        &self.0.text
    }
}

impl Serialize for ServicePort {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        StoredPort { service: self.service().clone(), port: self.port() }.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for ServicePort {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        StoredPort::deserialize(deserializer).map(|stored| Self::new(&stored.service, stored.port))
    }
}

/// The destination of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Target<'a> {
    pub service: &'a Name,
    /// The application's port. A connection without one is allowed only if every port would allow it.
    pub port: Option<NonZeroU16>,
}

impl<'a> From<&'a Name> for Target<'a> {
    fn from(service: &'a Name) -> Self {
        Self { service, port: None }
    }
}

impl<'a> Target<'a> {
    /// Converts the destination of an intention. Returns `None` unless it names one service or one of its ports.
    pub fn from_party(party: &'a Party) -> Option<Self> {
        Some(Self { service: party.service()?, port: party.port() })
    }
}

impl Intention {
    /// Returns whether the intention applies to connections to `port`, given that it applies to their service.
    pub(super) fn covers_port(&self, port: Option<NonZeroU16>) -> bool {
        self.destination.port().is_none_or(|own| port == Some(own))
    }

    /// Returns whether the intention names a port, and can deny a connection or a request.
    pub fn restricts_port(&self) -> bool {
        self.destination.port().is_some() && (self.effect != Effect::Action(Action::Allow) || self.jwt.is_some())
    }
}

#[cfg(test)]
mod tests;
