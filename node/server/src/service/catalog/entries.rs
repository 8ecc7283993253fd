//! Converts the catalog's records to the entries of Consul's catalog and health routes.

use std::iter;

use carrack_authority::{
    catalog::{CatalogNode, Check, CheckStatus},
    spiffe::Name,
};
use carrack_client::catalog::{CatalogEntry, HealthCheck, HealthEntry, NodeEntry, ServiceInstance};

use super::VisibleInstance;

/// The ID by which Consul's clients recognize the check of a node's agent.
const NODE_CHECK_ID: &str = "serfHealth";

impl VisibleInstance<'_> {
    /// Returns the worst status among the checks of the instance and of its node.
    pub fn status(&self) -> CheckStatus {
        self.stored.instance.status().max(node_status(self.node))
    }

    /// Returns whether the instance has a tag. As in Consul, the comparison ignores case.
    pub fn has_tag(&self, tag: &str) -> bool {
        self.stored.instance.definition.tags.iter().any(|own| own.eq_ignore_ascii_case(tag))
    }

    pub fn health_entry(&self, datacenter: &Name) -> HealthEntry {
        HealthEntry {
            node: node_entry(self.node, datacenter),
            service: self.service_instance(),
            checks: iter::once(node_check(self.node)).chain(self.checks()).collect(),
        }
    }

    pub fn catalog_entry(&self, datacenter: &Name) -> CatalogEntry {
        CatalogEntry::new(node_entry(self.node, datacenter), self.service_instance())
    }

    pub fn service_instance(&self) -> ServiceInstance {
        ServiceInstance {
            create_index: self.stored.created.0,
            modify_index: self.stored.modified.0,
            ..ServiceInstance::from(&self.stored.instance.definition)
        }
    }

    /// Returns the instance's own checks, without the check of its node.
    pub fn checks(&self) -> Vec<HealthCheck> {
        let stored = self.stored;
        let describe = |check: &Check| HealthCheck {
            create_index: stored.created.0,
            modify_index: stored.modified.0,
            ..HealthCheck::new(&stored.node, &stored.instance.definition, check)
        };
        stored.instance.checks.iter().map(describe).collect()
    }
}

pub fn node_entry(node: &CatalogNode, datacenter: &Name) -> NodeEntry {
    NodeEntry {
        node: node.name.to_string(),
        address: node.address.to_string(),
        datacenter: datacenter.to_string(),
        create_index: node.created.0,
        modify_index: node.modified.0,
        ..NodeEntry::default()
    }
}

/// Returns the check that reports whether a node's agent is connected to a server.
pub fn node_check(node: &CatalogNode) -> HealthCheck {
    let output = match node.disconnected_at {
        Some(since) => format!("The agent has been disconnected from the servers since {since}"),
        None => "The agent is connected to a server".into(),
    };

    HealthCheck {
        node: node.name.to_string(),
        check_id: NODE_CHECK_ID.into(),
        name: "Agent connection".into(),
        status: node_status(node).as_str().into(),
        output,
        create_index: node.created.0,
        modify_index: node.modified.0,
        ..HealthCheck::default()
    }
}

const fn node_status(node: &CatalogNode) -> CheckStatus {
    if node.disconnected_at.is_some() { CheckStatus::Critical } else { CheckStatus::Passing }
}
