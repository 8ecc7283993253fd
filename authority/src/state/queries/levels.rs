//! Checks whether other datacenters and agents can read a record.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crate::{
    access::intention::{Intention, Party},
    id::{FeatureLevel, KeyId, Serial},
    levels::{
        KEY_IDENTIFIERS, NAMESPACES, PORT_INTENTIONS,
        readers::{Reader, WithheldRecords, is_readable, is_token_readable},
    },
    outcome::Rejection,
    spiffe::{Identity, Name, SpiffeId, SpiffePath},
    state::State,
    x509::CertificateFacts,
};

impl State {
    /// Returns the services that a datacenter at `level` must deny entirely, because it cannot restrict their ports.
    pub fn services_denied_at(&self, level: FeatureLevel) -> Vec<Name> {
        if level >= PORT_INTENTIONS {
            return Vec::new();
        }
        self.access.intentions().port_restrictions().map(|(service, _)| service.clone()).collect()
    }

    /// Returns the state from which a datacenter at `level` replicates. It denies [`Self::services_denied_at`].
    #[must_use]
    pub fn replicated_at(mut self, level: FeatureLevel) -> Self {
        if level < PORT_INTENTIONS {
            self.access.deny_restricted_services(level);
        }
        self
    }

    /// Returns the intentions of `service` for an agent at `level`. If the agent cannot restrict a port, it must deny the
    /// whole service.
    pub fn intentions_for_agent(&self, service: &Name, level: FeatureLevel) -> Vec<Arc<Intention>> {
        let intentions = self.access.intentions();
        if level < PORT_INTENTIONS
            && let Some(restriction) = intentions.port_restriction(service)
        {
            return vec![Arc::new(restriction.to_service_denial(&Party::Service(service.clone()), level))];
        }

        intentions
            .matching_destination(service)
            .filter(|intention| is_readable(&***intention, level))
            .cloned()
            .collect()
    }

    /// Returns the agents that do not know ports, by the lowercase name of each service whose certificate they hold.
    pub fn agents_without_ports(&self) -> BTreeMap<Name, BTreeSet<Name>> {
        let mut by_service = BTreeMap::<_, BTreeSet<_>>::new();

        for agent in self.cluster.agents() {
            if self.cluster.level_of(&Reader::Agent(agent.public_key)) >= PORT_INTENTIONS {
                continue;
            }

            for record in self.issuance.log().current_of_agent(&agent.node) {
                if let Identity::Spiffe(SpiffeId { path: SpiffePath::Service { service, .. }, .. }) =
                    &*record.issuance.identity
                {
                    by_service.entry(service.to_lowercase()).or_default().insert(agent.node.clone());
                }
            }
        }
        by_service
    }

    /// Checks that this datacenter, the other datacenters and all agents support namespaces other than `default`.
    pub fn require_namespaces(&self) -> Result<(), Rejection> {
        self.cluster.require(NAMESPACES)?;
        self.cluster.require_readers(&self.federation, NAMESPACES)
    }

    /// Counts the records that are withheld from a datacenter at `level`.
    pub fn withheld_at(&self, level: FeatureLevel) -> WithheldRecords {
        if self.cluster.feature_level() <= level {
            return WithheldRecords::default();
        }

        WithheldRecords {
            policies: self.access.acl().policies().filter(|policy| !is_readable(&***policy, level)).count(),
            tokens: self
                .access
                .acl()
                .tokens()
                .filter(|token| !token.is_local && !is_token_readable(token, level))
                .count(),
            intentions: self.access.intentions().all().filter(|intention| !is_readable(&***intention, level)).count(),
        }
    }

    /// Rejects a root whose certificate some server, datacenter or agent cannot parse. The error names those peers.
    pub fn require_readers_of_root(&self, root: &CertificateFacts) -> Result<(), Rejection> {
        let has_usual_identifier = root.key_identifier.is_empty() || root.key_identifier.len() == size_of::<KeyId>();
        if has_usual_identifier && root.serial != Serial([0; 20]) {
            return Ok(());
        }

        self.cluster.require(KEY_IDENTIFIERS)?;
        self.cluster.require_readers(&self.federation, KEY_IDENTIFIERS)
    }
}
