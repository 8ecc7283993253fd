//! A group whose addresses come from the catalog.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

use carrack_authority::{
    catalog::{Endpoint, EndpointHealth},
    spiffe::Name,
};
use carrack_base::config::networks::Networks;
use sha2::{Digest, Sha256};
use tokio::time::Instant;

use super::state::{Candidate, Health, Target};
use crate::discovery::{DiscoveryError, EndpointList};

/// Maximum time that a connection waits for a group's first list.
pub(super) const FIRST_LIST_TIMEOUT: Duration = Duration::from_secs(5);

/// Determines a client's round-robin order. All clients receive the same sorted list, so without a seed they would all
/// send their first connection to the same instance.
pub(crate) type ShuffleSeed = [u8; 32];

/// The reason why a group has no address to try.
#[derive(Debug, thiserror::Error)]
pub(super) enum NoAddress<'a> {
    #[error("the agent has not sent the instances of {0} yet; check its connection to the servers")]
    NoList(&'a Name),
    #[error("cannot get the instances of {0}: {1}")]
    Subscription(&'a Name, &'a DiscoveryError),
    #[error(
        "the catalog has no instance of {0}; start one with --register, or check the name with `carrack service list`"
    )]
    Empty(&'a Name),
    #[error("every instance of {0} fails its health check; see `carrack service list {0}`")]
    AllCritical(&'a Name),
    #[error("the prepared query sets OnlyPassing, and no instance of {0} is passing; see `carrack service list {0}`")]
    NonePassing(&'a Name),
    #[error("no healthy instance of {0} is in the route's networks; compare them with `carrack service list {0}`")]
    OutsideNetworks(&'a Name),
}

impl NoAddress<'_> {
    pub(super) fn is_refusal(&self) -> bool {
        matches!(self, Self::Subscription(_, DiscoveryError::Refused(_)))
    }
}

#[derive(Clone, Copy)]
struct UsableInstance {
    health: Health,
    is_unconfirmed: bool,
    shuffle_key: u32,
}

pub(super) struct CatalogGroup {
    service: Name,
    seed: ShuffleSeed,
    created_at: Instant,
    list: EndpointList,
    /// `None` allows every address.
    networks: Option<Arc<Networks>>,
    skips_warnings: bool,
    /// The endpoints of `list` that are allowed and not critical.
    usable: BTreeMap<SocketAddr, UsableInstance>,
}

impl CatalogGroup {
    pub(super) fn new(service: Name, seed: ShuffleSeed) -> Self {
        Self {
            service,
            seed,
            created_at: Instant::now(),
            list: EndpointList::default(),
            networks: None,
            skips_warnings: false,
            usable: BTreeMap::new(),
        }
    }

    /// Replaces the list. An address that stays usable keeps its backoff and its turn.
    pub(super) fn update(&mut self, list: EndpointList) {
        let endpoints = list.endpoints.as_deref().unwrap_or_default();
        let usable = endpoints.iter().filter(|endpoint| is_healthy(endpoint) && self.is_allowed(endpoint));

        self.usable = usable.map(|endpoint| (endpoint.address, self.instance_for(endpoint))).collect();
        self.list = list;
    }

    pub(super) fn restrict(&mut self, networks: Arc<Networks>) {
        self.networks = Some(networks);
        self.update(self.list.clone());
    }

    pub(super) fn skip_warnings(&mut self) {
        self.skips_warnings = true;
        self.update(self.list.clone());
    }

    fn is_allowed(&self, endpoint: &Endpoint) -> bool {
        if self.skips_warnings && endpoint.health == EndpointHealth::Warning {
            return false;
        }
        self.networks.as_ref().is_none_or(|networks| networks.contains(endpoint.address.ip()))
    }

    fn instance_for(&self, endpoint: &Endpoint) -> UsableInstance {
        let is_unconfirmed = endpoint.health == EndpointHealth::Unconfirmed;
        if let Some(known) = self.usable.get(&endpoint.address) {
            // The agent of this instance has reconnected, so earlier failures say nothing about its host.
            let has_returned = known.is_unconfirmed && !is_unconfirmed;
            let health = if has_returned { Health::default() } else { known.health };
            return UsableInstance { health, is_unconfirmed, ..*known };
        }

        let digest = Sha256::new_with_prefix(self.seed).chain_update(endpoint.address.to_string()).finalize();
        let shuffle_key = u32::from_be_bytes(std::array::from_fn(|index| digest[index]));
        UsableInstance { health: Health::default(), is_unconfirmed, shuffle_key }
    }

    pub(super) fn candidates(&self, group: usize) -> impl Iterator<Item = Candidate<'_>> {
        self.usable.iter().map(move |(address, instance)| Candidate {
            target: Target { group, address: *address },
            health: Some(&instance.health),
            is_unconfirmed: instance.is_unconfirmed,
            shuffle_key: instance.shuffle_key,
        })
    }

    pub(super) fn health_mut(&mut self, address: SocketAddr) -> Option<&mut Health> {
        self.usable.get_mut(&address).map(|instance| &mut instance.health)
    }

    pub(super) fn awaits_first_list(&self) -> bool {
        self.list.endpoints.is_none() && !self.list.error.as_ref().is_some_and(DiscoveryError::is_refusal)
    }

    /// A missing list delays failover only at startup, so that an outage does not slow down every connection.
    pub(super) fn delays_failover(&self) -> bool {
        self.awaits_first_list() && self.created_at.elapsed() < FIRST_LIST_TIMEOUT
    }

    pub(super) fn check_has_address(&self) -> Result<(), NoAddress<'_>> {
        if !self.usable.is_empty() {
            return Ok(());
        }

        Err(match (&self.list.error, self.list.endpoints.as_deref()) {
            (_, Some([_, ..])) if self.skips_warnings => NoAddress::NonePassing(&self.service),
            (_, Some(endpoints)) if endpoints.iter().any(is_healthy) => NoAddress::OutsideNetworks(&self.service),
            (Some(error), _) => NoAddress::Subscription(&self.service, error),
            (None, None) => NoAddress::NoList(&self.service),
            (None, Some([])) => NoAddress::Empty(&self.service),
            (None, Some(_)) => NoAddress::AllCritical(&self.service),
        })
    }
}

fn is_healthy(endpoint: &Endpoint) -> bool {
    endpoint.health != EndpointHealth::Critical
}
