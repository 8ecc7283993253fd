//! The rules that an instance must satisfy before it is stored.

use std::{collections::BTreeSet, net::IpAddr};

use super::{
    CHECKS_PER_INSTANCE_MAX, CheckKind, Definition, GATEWAY_SERVICE, INSTANCE_BYTES_MAX, INSTANCE_ID_BYTES_MAX,
    Instance, InstanceKind,
};
use crate::spiffe::Name;

/// RFC 1035 section 2.3.4, in text form.
const HOST_NAME_BYTES_MAX: usize = 253;

/// The reason why an instance cannot be registered. Fields have their names in Consul's API.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidInstance {
    #[error("{field} must not be empty")]
    Empty { field: &'static str },
    #[error("{field} contains a control character; use printable text")]
    ControlCharacter { field: &'static str },
    #[error("ID is {bytes} bytes long, but at most {INSTANCE_ID_BYTES_MAX} are allowed")]
    IdTooLong { bytes: usize },
    #[error("the instance has {bytes} bytes, but at most {INSTANCE_BYTES_MAX} are allowed; shorten its Tags or Meta")]
    TooLarge { bytes: usize },
    #[error("the instance has {count} checks, but at most {CHECKS_PER_INSTANCE_MAX} are allowed")]
    TooManyChecks { count: usize },
    #[error("two checks have the CheckID `{id}`; give each check its own ID")]
    DuplicateCheck { id: String },
    #[error("the keys of Meta must be unique and sorted")]
    UnsortedMeta,
    #[error("Address `{address}` is neither an IP address nor a host name")]
    MalformedAddress { address: String },
    #[error("proxies cannot connect to Address `{address}`; use a unicast IP address that is not link-local")]
    UnusableAddress { address: String },
    #[error("Port is missing or 0; set it to the port on which the instance accepts mTLS")]
    MissingPort,
    #[error("the proxy `{proxy}` and its destination `{destination}` must be in the same namespace")]
    ForeignDestination { proxy: Name, destination: Name },
    #[error("a gateway must register as `{GATEWAY_SERVICE}` in the default namespace, not as `{service}`")]
    MisnamedGateway { service: Name },
}

/// Returns whether proxies may connect to this address. Loopback is allowed for deployments on one host. Link-local
/// addresses are not: they are not routable, and cloud metadata services use them.
pub const fn is_usable_address(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(ip) => !(ip.is_unspecified() || ip.is_multicast() || ip.is_broadcast() || ip.is_link_local()),
        IpAddr::V6(ip) => !(ip.is_unspecified() || ip.is_multicast() || ip.is_unicast_link_local()),
    }
}

impl Instance {
    /// Checks every rule that does not depend on the state.
    pub fn validate(&self) -> Result<(), InvalidInstance> {
        self.validate_structure()?;
        self.definition.validate_address()
    }

    /// Checks the rules that need no parser. The state machine repeats them.
    pub(crate) fn validate_structure(&self) -> Result<(), InvalidInstance> {
        let bytes = self.size();
        if bytes > INSTANCE_BYTES_MAX {
            return Err(InvalidInstance::TooLarge { bytes });
        }

        self.definition.validate_text()?;
        self.definition.validate_kind()?;
        self.validate_checks()
    }

    fn validate_checks(&self) -> Result<(), InvalidInstance> {
        let is_in_maintenance = self.checks.iter().any(|check| check.kind == CheckKind::Maintenance);
        let count = self.checks.len() - usize::from(is_in_maintenance);
        if count > CHECKS_PER_INSTANCE_MAX {
            return Err(InvalidInstance::TooManyChecks { count });
        }

        let mut ids = BTreeSet::new();
        for check in &self.checks {
            check_identifier("CheckID", &check.id)?;
            check_printable("the Name of a check", &check.name)?;

            if !ids.insert(&check.id) {
                return Err(InvalidInstance::DuplicateCheck { id: check.id.clone() });
            }
        }
        Ok(())
    }
}

impl Definition {
    fn validate_text(&self) -> Result<(), InvalidInstance> {
        check_identifier("ID", &self.id)?;
        if self.id.len() > INSTANCE_ID_BYTES_MAX {
            return Err(InvalidInstance::IdTooLong { bytes: self.id.len() });
        }

        self.address.iter().try_for_each(|address| check_identifier("Address", address))?;
        self.tags.iter().try_for_each(|tag| check_printable("Tags", tag))?;

        for (key, value) in &self.meta {
            check_identifier("a key of Meta", key)?;
            check_printable("a value of Meta", value)?;
        }
        if !self.meta.is_sorted_by(|(earlier, _), (later, _)| earlier < later) {
            return Err(InvalidInstance::UnsortedMeta);
        }
        Ok(())
    }

    fn validate_kind(&self) -> Result<(), InvalidInstance> {
        if self.mesh_service().is_some() && self.port == 0 {
            return Err(InvalidInstance::MissingPort);
        }

        match &self.kind {
            InstanceKind::Proxy(target) if target.service.namespace() != self.service.namespace() => {
                let destination = target.service.clone();
                Err(InvalidInstance::ForeignDestination { proxy: self.service.clone(), destination })
            }
            InstanceKind::Proxy(target) => {
                target.instance.iter().try_for_each(|id| check_identifier("DestinationServiceID", id))
            }
            InstanceKind::Gateway if self.service.as_str() != GATEWAY_SERVICE => {
                Err(InvalidInstance::MisnamedGateway { service: self.service.clone() })
            }
            InstanceKind::Plain | InstanceKind::Native | InstanceKind::Gateway => Ok(()),
        }
    }

    fn validate_address(&self) -> Result<(), InvalidInstance> {
        let Some(address) = &self.address else { return Ok(()) };
        let ip = address.parse::<IpAddr>().ok();

        if self.mesh_service().is_some() && !ip.is_some_and(is_usable_address) {
            return Err(InvalidInstance::UnusableAddress { address: address.clone() });
        }
        if ip.is_none() && !is_host_name(address) {
            return Err(InvalidInstance::MalformedAddress { address: address.clone() });
        }
        Ok(())
    }
}

fn is_host_name(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_');
    text.len() <= HOST_NAME_BYTES_MAX && text.bytes().all(is_allowed)
}

fn check_identifier(field: &'static str, text: &str) -> Result<(), InvalidInstance> {
    if text.is_empty() { Err(InvalidInstance::Empty { field }) } else { check_printable(field, text) }
}

fn check_printable(field: &'static str, text: &str) -> Result<(), InvalidInstance> {
    if text.contains(char::is_control) { Err(InvalidInstance::ControlCharacter { field }) } else { Ok(()) }
}
