//! Streams state to agents, and tracks their connections, acknowledgements and traffic reports.
//!
//! Start at [`shared_messages`], which builds the trust bundle that every agent receives. [`topics`] serves each
//! agent's own subscriptions. [`connections`] records which bundle each agent uses, and [`acknowledge`] commits that to
//! the Raft log.

pub mod acknowledge;
pub mod connections;
pub mod live_traffic;
pub mod overdue_agents;
pub mod party_reports;
pub mod pod_quota;
pub mod port_traffic;
pub mod settings;
pub mod shared_messages;
pub mod topics;
pub mod traffic;

use std::sync::Arc;

use carrack_base::telemetry::traffic::Traffic;
use tokio::sync::watch;

use self::{
    connections::ConnectedAgents, live_traffic::LiveTrafficStore, overdue_agents::OverdueAgents,
    party_reports::PartyReports, port_traffic::PortTraffic, shared_messages::SharedMessages, topics::Topics,
};
use crate::{catalog::InstanceReports, pod_watch::PodWatch};

/// This server's agents, the messages that they receive, and their reports.
pub struct AgentFeedContext {
    /// The agents that have a stream open to this server.
    pub agents: Arc<ConnectedAgents>,
    /// The topics that individual agents subscribe to, in addition to the messages for all agents.
    pub topics: Arc<Topics>,
    /// The messages that this server streams to all agents.
    pub shared_messages: watch::Receiver<Arc<SharedMessages>>,
    /// The agents and programs that report their loaded roots to this server.
    pub parties: PartyReports,
    /// The agents that have stopped renewing their certificates.
    pub overdue_agents: OverdueAgents,
    /// The service-to-service traffic that agents have reported since traffic was last committed to the log.
    pub traffic: Traffic,
    /// Like `traffic`, for the ports of transparent pods.
    pub port_traffic: PortTraffic,
    /// The counts that this server's agents have reported in the last 15 minutes.
    pub live_traffic: LiveTrafficStore,
    /// The agents' changes to the service catalog that are waiting or were refused.
    pub instance_reports: InstanceReports,
    /// The state of the pod agents' pods in Kubernetes.
    pub pod_watch: PodWatch,
}
