//! The nftables rules that send a pod's TCP connections to its proxy.

use std::{io, net::Ipv4Addr};

use carrack_authority::transparent::{
    AGENT_METRICS_PORT, INBOUND_PORT, OUTBOUND_PORT, PROXY_METRICS_PORT, RULE_TEST_PORT, SIDECAR_GROUP,
    pod::{Exclusions, IpNet},
};

use crate::transparent::nftables::{
    self, Action, Chain,
    Condition::{DestinationIn, DestinationPort, Group, LocalDestination},
    Hook, Rule,
};

const TABLE: &str = "carrack";
/// Name resolution must not depend on the proxy.
const DNS_PORT: u16 = 53;

#[derive(Debug, thiserror::Error)]
pub enum RedirectError {
    #[error(
        "cannot install the redirect rules without the capability NET_ADMIN; check for a policy that removes it from the container"
    )]
    Denied(#[source] io::Error),
    #[error(
        "cannot install the redirect rules; the node's kernel needs nftables with nft_nat, nft_redir and nft_fib_inet. \
         On other nodes, set the pod's annotation consul.hashicorp.com/transparent-proxy to false"
    )]
    Kernel(#[source] io::Error),
}

/// Redirects all inbound connections of this network namespace, and the outbound ones to `networks`.
pub fn redirect(networks: &[IpNet], exclusions: &Exclusions) -> Result<(), RedirectError> {
    let chains = [inbound_chain(exclusions), outbound_chain(networks, exclusions)];

    nftables::replace_table(TABLE, &chains).map_err(|error| match error.kind() {
        io::ErrorKind::PermissionDenied => RedirectError::Denied(error),
        _ => RedirectError::Kernel(error),
    })
}

fn bypass(condition: nftables::Condition) -> Rule {
    Rule { conditions: vec![condition], action: Action::Return }
}

fn inbound_chain(exclusions: &Exclusions) -> Chain {
    let ports = [PROXY_METRICS_PORT, AGENT_METRICS_PORT].iter().chain(&exclusions.inbound_ports);
    let mut rules = Vec::from_iter(ports.map(|port| bypass(DestinationPort(*port))));

    rules.push(Rule { conditions: vec![LocalDestination], action: Action::Redirect(INBOUND_PORT) });
    Chain { name: "inbound", hook: Hook::Prerouting, rules }
}

fn outbound_chain(networks: &[IpNet], exclusions: &Exclusions) -> Chain {
    let to_proxy = |conditions| Rule { conditions, action: Action::Redirect(OUTBOUND_PORT) };
    let loopback = IpNet::V4(Ipv4Addr::LOCALHOST.into());

    // The proxy's own test comes before the exemption of its group.
    let mut rules = vec![
        to_proxy(vec![DestinationIn(loopback), DestinationPort(RULE_TEST_PORT)]),
        bypass(Group(SIDECAR_GROUP)),
        bypass(LocalDestination),
        bypass(DestinationPort(DNS_PORT)),
    ];
    rules.extend(exclusions.outbound_ports.iter().map(|port| bypass(DestinationPort(*port))));
    rules.extend(exclusions.outbound_networks.iter().map(|network| bypass(DestinationIn(*network))));

    rules.extend(networks.iter().map(|network| to_proxy(vec![DestinationIn(*network)])));
    Chain { name: "outbound", hook: Hook::Output, rules }
}
