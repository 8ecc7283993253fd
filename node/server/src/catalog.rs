//! Stores the instances that this server's agents report.
//!
//! [`compare_report`] reduces an agent's complete set of instances to its authorized differences from the catalog.
//! [`store_differences`] queues them, and [`write_instances`] commits the queue within a fixed write budget, so that
//! catalog churn cannot starve issuance or revocation.

mod diff;
mod flap_damping;
mod ownership;
mod problems;
mod queue;
mod registration_check;
mod writer;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

use carrack_authority::{
    Rejection, State,
    catalog::{CheckOutputs, Instance, InstanceKey, NodeResult, NodeUpdate},
    cluster::agent::Agent,
    id::{Digest, Revision},
};
use carrack_raft::{ProposeError, ReadError};
use tokio::time::{Instant, sleep_until, timeout};

pub(crate) use self::problems::report_problem;
use self::{
    diff::Diff,
    flap_damping::FlapDamping,
    ownership::{Ownership, check_ownership},
    problems::Refusals,
    queue::UpdateQueue,
    registration_check::StateCheck,
};
pub use self::{
    ownership::ReportingProcess, problems::record_invalid_report, registration_check::InstanceRefusal,
    writer::write_instances,
};
use crate::context::ServerContext;

/// Timeout for catching up with the leader before a report is refused or found outdated.
pub const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum time that a call waits for its differences to be committed. The agent keeps its position in the queue.
pub const STORE_TIMEOUT: Duration = Duration::from_secs(40);

/// The reports that wait on this server, and those that it has refused.
#[derive(Default)]
pub struct InstanceReports {
    queue: UpdateQueue,
    flap_damping: FlapDamping,
    refusals: Refusals,
}

/// An agent's complete set of instances.
pub struct InstanceReport {
    /// The node's latest revision that the agent knows.
    pub based_on: Revision,
    pub address: IpAddr,
    pub instances: BTreeMap<InstanceKey, ReportedInstance>,
    /// Whether stored instances that the report omits are kept, unless they are in `removed`.
    pub keeps_unlisted: bool,
    pub removed: BTreeSet<InstanceKey>,
}

pub struct ReportedInstance {
    pub instance: Instance,
    /// The digest of the registering token's secret. `None` if the agent sent no well-formed secret.
    pub secret: Option<Digest>,
    pub outputs: CheckOutputs,
    /// Whether the instance refuses connections on its registered address.
    pub is_address_unusable: bool,
}

/// The response to a report.
#[derive(Debug)]
pub struct ReportOutcome {
    pub node_revision: Revision,
    /// The revision of the state at which the node had `node_revision`.
    pub as_of: Revision,
    /// Whether the agent must report again.
    pub is_incomplete: bool,
    pub refused: Vec<(InstanceKey, InstanceRefusal)>,
}

/// The result of comparing a report with the catalog.
pub struct ComparedReport {
    update: Option<NodeUpdate>,
    outcome: ReportOutcome,
}

/// A temporary failure to store a report. The agent retries.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ReportError {
    #[error("cannot check the reported instances: {0}")]
    Read(ReadError),
    #[error("cannot store the reported instances: {0}")]
    Propose(ProposeError),
    #[error("cannot store the reported instances: {0}")]
    Rejected(Rejection),
    #[error("cannot confirm the reported instances: the leader returned the result of another kind of command")]
    UnexpectedOutcome,
    #[error("cannot store the reported instances yet: {} agents are waiting on this server", queue::WAITING_MAX)]
    QueueFull,
    #[error(
        "the node's instances belong to the process at {0}, which has the same agent key; stop the copy, empty its \
         data directory, and join it under another name. The remaining agent gets the node within about a minute"
    )]
    HeldByOtherProcess(IpAddr),
}

impl ReportOutcome {
    fn incomplete(state: &State, agent: &Agent) -> Self {
        Self {
            node_revision: state.catalog().node_revision(&agent.node),
            as_of: Revision(state.index()),
            is_incomplete: true,
            refused: Vec::new(),
        }
    }
}

/// Finds the differences that fit into the agent's next turn. Consumes the report, so that only they stay in memory.
pub async fn compare_report(
    context: &ServerContext,
    agent: &Agent,
    process: ReportingProcess,
    report: InstanceReport,
) -> Result<ComparedReport, ReportError> {
    match check_ownership(context, agent, process, &report).await {
        Ownership::Granted => {}
        Ownership::HeldBy(owner) => return Err(ReportError::HeldByOtherProcess(owner)),
        Ownership::Undecided => {
            let outcome = ReportOutcome::incomplete(&context.replica.state().state, agent);
            return Ok(ComparedReport { update: None, outcome });
        }
    }

    let compared = compare_with(context, &context.replica.state().state, agent, &report);
    if compared.outcome.node_revision == report.based_on && compared.outcome.refused.is_empty() {
        return Ok(compared);
    }

    // A new token, policy or namespace, or the agent's previous report, may be committed and not yet applied here.
    let current = context.replica.read_linearizable(Instant::now() + CATCH_UP_TIMEOUT).await;
    Ok(compare_with(context, &current.map_err(ReportError::Read)?.state, agent, &report))
}

fn compare_with(context: &ServerContext, state: &State, agent: &Agent, report: &InstanceReport) -> ComparedReport {
    let outcome = ReportOutcome::incomplete(state, agent);
    if outcome.node_revision != report.based_on {
        return ComparedReport { update: None, outcome };
    }

    let node = &agent.node;
    let check =
        StateCheck { state, node, now: context.now(), token_staleness_max: context.settings.token_staleness_max };
    let bytes_max = context.agent_feed.instance_reports.queue.turn_bytes();

    let mut diff = Diff::new(state.catalog().on_node(node), report, &check, bytes_max);
    if state.cluster().pod_of_agent(node).is_some() {
        diff.apply_pod_limit(state.catalog().on_node(node).map(|stored| stored.instance.definition.key()).collect());
    }
    diff.add_outputs(report, |key| state.catalog().check_outputs(node, key), bytes_max);
    let Diff { changes, refused, is_incomplete } = diff;

    let has_moved = state.catalog().node(node).is_some_and(|stored| stored.address != report.address);
    let update = (has_moved || !changes.is_empty()).then(|| NodeUpdate {
        node: node.clone(),
        agent_key: agent.public_key,
        based_on: report.based_on,
        address: report.address,
        changes,
    });

    ComparedReport { update, outcome: ReportOutcome { is_incomplete, refused, ..outcome } }
}

/// Replaces the agent's waiting report, and waits until the differences are committed. A flapping agent can wait
/// longer.
pub async fn store_differences(
    context: &ServerContext,
    agent: &Agent,
    ComparedReport { update, mut outcome }: ComparedReport,
) -> Result<ReportOutcome, ReportError> {
    let queue = &context.agent_feed.instance_reports.queue;
    let response_at =
        update.as_ref().and_then(|update| context.agent_feed.instance_reports.flap_damping.schedule_response(update));

    if let Some(update) = update {
        // The channel closes if the update is replaced, or is outdated before its turn.
        let written = timeout(STORE_TIMEOUT, queue.push(update)?).await.ok().and_then(Result::ok);

        if let Some((as_of, NodeResult::Applied { revision, refused })) = written.transpose()? {
            outcome.node_revision = revision;
            outcome.as_of = as_of;
            // The next report corrects the health of an instance whose redefinition the state machine has refused.
            outcome.is_incomplete |= !refused.is_empty();
            outcome.refused.extend(refused.into_iter().map(|(key, rejection)| (key, rejection.into())));
        } else {
            let current = ReportOutcome::incomplete(&context.replica.state().state, agent);
            outcome = ReportOutcome { refused: outcome.refused, ..current };
        }
    } else if !outcome.is_incomplete {
        queue.cancel(&agent.node);
    }

    problems::record_outcome(&context.agent_feed, agent, &outcome);

    // The rest of an incomplete report can include registrations.
    if let Some(response_at) = response_at.filter(|_| !outcome.is_incomplete) {
        sleep_until(response_at).await;
    }
    Ok(outcome)
}
