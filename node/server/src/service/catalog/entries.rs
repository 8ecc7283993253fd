//! Converts the catalog's records to the entries of Consul's catalog and health routes.

use std::{collections::BTreeMap, iter, net::IpAddr};

use carrack_authority::catalog::{CatalogNode, Check, CheckKind, CheckStatus};
use carrack_base::identifiers::node_id;
use carrack_client::catalog::{CatalogEntry, HealthCheck, HealthEntry, NodeEntry, ServiceInstance};

use super::{CatalogReader, VisibleInstance};
use crate::context::ServerIdentityInfo;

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

    pub fn health_entry(&self, server: &ServerIdentityInfo) -> HealthEntry {
        HealthEntry {
            node: node_entry(self.node, server),
            service: self.service_instance(),
            checks: iter::once(node_check(self.node)).chain(self.node_maintenance()).chain(self.checks()).collect(),
        }
    }

    pub fn catalog_entry(&self, server: &ServerIdentityInfo) -> CatalogEntry {
        CatalogEntry::new(node_entry(self.node, server), self.service_instance())
    }

    pub fn service_instance(&self) -> ServiceInstance {
        ServiceInstance {
            create_index: self.stored.created.0,
            modify_index: self.stored.modified.0,
            ..ServiceInstance::from(&self.stored.instance.definition)
        }
    }

    /// Returns the instance's own checks, without those of its node.
    pub fn checks(&self) -> Vec<HealthCheck> {
        self.describe_checks(|check| !check.is_of_node())
    }

    /// An agent reports the maintenance of its node as a check of each instance.
    fn node_maintenance(&self) -> Option<HealthCheck> {
        self.describe_checks(Check::is_of_node).pop()
    }

    fn describe_checks(&self, is_selected: impl Fn(&Check) -> bool) -> Vec<HealthCheck> {
        let stored = self.stored;
        let describe = |check: &Check| {
            let output = if check.status == CheckStatus::Passing { String::new() } else { self.output(check) };

            HealthCheck {
                // Consul's clients read the reason for maintenance from the notes.
                notes: if check.kind == CheckKind::Maintenance { output.clone() } else { String::new() },
                output,
                create_index: stored.created.0,
                modify_index: stored.modified.0,
                ..HealthCheck::new(&stored.node, &stored.instance.definition, check)
            }
        };
        stored.instance.checks.iter().filter(|check| is_selected(check)).map(describe).collect()
    }
}

impl CatalogReader<'_> {
    /// Returns the checks of a node that the caller may read.
    pub fn node_checks(&self, node: &CatalogNode) -> Vec<HealthCheck> {
        let mut instances = self.state.catalog().on_node(&node.name);
        let maintenance =
            instances.find_map(|stored| VisibleInstance { stored, node, state: self.state }.node_maintenance());

        iter::once(node_check(node)).chain(maintenance).collect()
    }
}

/// Returns the tagged addresses that Consul gives a node without a separate WAN address.
fn tagged_addresses(address: IpAddr) -> BTreeMap<String, String> {
    let tags =
        if address.is_ipv4() { ["lan", "lan_ipv4", "wan", "wan_ipv4"] } else { ["lan", "lan_ipv6", "wan", "wan_ipv6"] };
    tags.map(|tag| (tag.into(), address.to_string())).into()
}

pub fn node_entry(node: &CatalogNode, server: &ServerIdentityInfo) -> NodeEntry {
    NodeEntry {
        id: node_id(&server.trust_domain, &server.datacenter, node.name.as_str()),
        node: node.name.to_string(),
        address: node.address.to_string(),
        datacenter: server.datacenter.to_string(),
        tagged_addresses: tagged_addresses(node.address),
        create_index: node.created.0,
        modify_index: node.modified.0,
        ..NodeEntry::default()
    }
}

/// Returns the check that reports whether a node's agent is connected to a server.
fn node_check(node: &CatalogNode) -> HealthCheck {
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
