//! Decides which process may change a node's instances, if an agent's data directory was copied.
//!
//! The stored address of the node identifies its owner, because it survives restarts of agents and servers. Only if
//! both processes report the same address does the order of their connections decide.

use std::{net::IpAddr, time::Duration};

use carrack_authority::{
    catalog::{CheckStatus, Instance},
    cluster::agent::Agent,
};

use super::InstanceReport;
use crate::{agent_feed::connections::OtherProcess, context::ServerContext};

/// How long a process must be connected before it moves a node to another address, after an outage of the servers. It
/// exceeds the original's longest delay between two attempts to reconnect.
const MOVE_DELAY: Duration = Duration::from_secs(20);
/// How long a newly connected process may take over a node without a healthy instance. The copy may have become the
/// owner while the original was down. A copy that keeps running must not take over when the original's check fails.
const TAKEOVER_WINDOW: Duration = Duration::from_secs(120);

/// The agent process that sends a report.
#[derive(Clone, Copy)]
pub struct ReportingProcess {
    /// Zero for a pod agent, which is not checked for clones.
    pub id: u64,
    /// The address that the process connects from.
    pub address: IpAddr,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ownership {
    Granted,
    /// The process must report again, after the node's owner has had time to connect.
    Undecided,
    /// The process with this address owns the node.
    HeldBy(IpAddr),
}

/// The inputs of the decision about one report.
#[derive(Clone, Copy)]
struct Claim {
    stored_address: IpAddr,
    /// Whether the node's owner may be running, although the servers have not detected it yet.
    may_have_unseen_owner: bool,
    reported_address: IpAddr,
    connects_from: IpAddr,
    connected_for: Duration,
    other: Option<OtherProcess>,
    /// Whether two processes have used the key recently.
    was_cloned: bool,
    /// Whether the report has a healthy instance, and the catalog has none on this node.
    restores_service: bool,
}

pub(super) async fn check_ownership(
    context: &ServerContext,
    agent: &Agent,
    process: ReportingProcess,
    report: &InstanceReport,
) -> Ownership {
    if process.id == 0 {
        return Ownership::Granted;
    }

    let agents = &context.agent_feed.agents;
    let other = agents.find_other_process(&agent.public_key, process.id).await;

    let applied = context.replica.state();
    let catalog = applied.state.catalog();
    let Some(node) = catalog.node(&agent.node) else { return Ownership::Granted };

    let is_healthy = |instance: &Instance| instance.status() != CheckStatus::Critical;
    let has_healthy_stored = catalog.on_node(&agent.node).any(|stored| is_healthy(&stored.instance));
    let has_healthy_reported = report.instances.values().any(|reported| is_healthy(&reported.instance));

    let connected_for = agents.stream_age(&agent.public_key, process.id).unwrap_or_default();
    let awaits_reconnections = agents.is_after_outage() && connected_for < MOVE_DELAY;
    let awaits_other_servers = other.is_none() && agents.is_announcing(&agent.public_key);

    let claim = Claim {
        stored_address: node.address,
        may_have_unseen_owner: node.disconnected_at.is_none() && (awaits_reconnections || awaits_other_servers),
        reported_address: report.address,
        connects_from: process.address,
        connected_for,
        other,
        was_cloned: agents.is_cloned(&agent.public_key),
        restores_service: has_healthy_reported && !has_healthy_stored,
    };
    claim.decide()
}

impl Claim {
    fn decide(self) -> Ownership {
        if self.reported_address == self.stored_address {
            return self.decide_at_stored_address();
        }

        // The owner of a cloned agent keeps the node while it reconnects or restarts.
        let is_contested = self.other.is_some() || self.was_cloned;
        let may_take_over = self.restores_service && self.connected_for < TAKEOVER_WINDOW;
        if is_contested && !may_take_over {
            return Ownership::HeldBy(self.stored_address);
        }

        if self.may_have_unseen_owner { Ownership::Undecided } else { Ownership::Granted }
    }

    /// A copied configuration can give both processes the same `advertise.address`.
    fn decide_at_stored_address(self) -> Ownership {
        let Some(other) = self.other else { return Ownership::Granted };

        let is_at_node = |address: IpAddr| address.to_canonical() == self.stored_address.to_canonical();
        let is_copy = match (is_at_node(self.connects_from), is_at_node(other.address)) {
            (true, false) => false,
            (false, true) => true,
            _ => other.is_earlier,
        };

        if is_copy { Ownership::HeldBy(other.address) } else { Ownership::Granted }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::{Ownership::*, *};

    const ORIGINAL: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
    const COPY: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 2));

    /// A report from the copy, long after both processes have connected.
    const FROM_COPY: Claim = Claim {
        stored_address: ORIGINAL,
        may_have_unseen_owner: false,
        reported_address: COPY,
        connects_from: COPY,
        connected_for: TAKEOVER_WINDOW,
        other: Some(OtherProcess { address: ORIGINAL, is_earlier: true }),
        was_cloned: false,
        restores_service: false,
    };

    #[test]
    fn only_a_newly_connected_process_takes_over_a_node_without_a_healthy_instance() {
        assert_eq!(FROM_COPY.decide(), HeldBy(ORIGINAL));
        assert_eq!(Claim { other: None, was_cloned: true, ..FROM_COPY }.decide(), HeldBy(ORIGINAL));
        assert_eq!(Claim { restores_service: true, ..FROM_COPY }.decide(), HeldBy(ORIGINAL));
        assert_eq!(Claim { connected_for: MOVE_DELAY, ..FROM_COPY }.decide(), HeldBy(ORIGINAL));

        assert_eq!(Claim { restores_service: true, connected_for: MOVE_DELAY, ..FROM_COPY }.decide(), Granted);
    }

    #[test]
    fn a_moved_host_waits_only_while_an_owner_may_be_undetected() {
        let moved = Claim { other: None, connected_for: Duration::ZERO, ..FROM_COPY };

        assert_eq!(moved.decide(), Granted);
        assert_eq!(Claim { may_have_unseen_owner: true, ..moved }.decide(), Undecided);
    }

    #[test]
    fn with_one_advertised_address_the_source_address_and_then_the_order_decide() {
        let decide = |connects_from, address, is_earlier| {
            let other = Some(OtherProcess { address, is_earlier });
            Claim { reported_address: ORIGINAL, connects_from, other, ..FROM_COPY }.decide()
        };

        assert_eq!([true, false].map(|is_earlier| decide(ORIGINAL, COPY, is_earlier)), [Granted; 2]);
        assert_eq!([true, false].map(|is_earlier| decide(COPY, ORIGINAL, is_earlier)), [HeldBy(ORIGINAL); 2]);
        assert_eq!([true, false].map(|is_earlier| decide(ORIGINAL, ORIGINAL, is_earlier)), [HeldBy(ORIGINAL), Granted]);
    }
}
