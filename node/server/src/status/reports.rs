//! Reports that servers and datacenters exchange for `carrack status`: settings, replication progress and alerts.
//!
//! Each server polls the other servers of its datacenter. A secondary's leader exchanges reports with the primary, so
//! the primary never has to dial a secondary. Reports are kept in memory.

pub mod exchange;
mod parties;
pub mod post_quantum;
pub mod refused_claims;
pub(super) mod server_problems;
pub mod settings;
pub(crate) mod sign_ins;
pub(super) mod stranded_methods;
pub mod workers;

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Duration,
};

use carrack_authority::{
    State,
    access::login::METHODS_MAX,
    cluster::member::{MEMBERS_MAX, Member},
    federation::{DATACENTERS_MAX, Datacenter, Table},
    id::{Digest, NodeId},
    levels::readers::PeerTooOld,
    roots::root::ROOTS_MAX,
    spiffe::Name,
    time::Timestamp,
};
use carrack_base::config::key_encryption::OFF;
use carrack_federation::takeover::rivals::Rival;
use carrack_proto::server::{CompromisedRoot, DatacenterReport, ReportResponse, ServerSettings};
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::transport::Channel;

use self::{
    refused_claims::RefusedClaims,
    settings::{Scope, SettingValues},
    sign_ins::SignInResults,
    workers::WorkerProblems,
};
use super::{alerts, causes, lost_changes, meshes, readiness, supplied_certificates, takeover, waits};
use crate::{
    catalog, cluster::transport::recorded_keys, context::ServerContext, enroll::join_secret,
    issuance::service::missing_issuer_reason, leader::rotate::ROTATE, service::switchover,
};

/// A datacenter's report is current for this long, which covers a leader election and several lost exchanges.
const REPORT_TTL: Duration = Duration::from_secs(60);
/// A server that has just joined or restarted gets this long to obtain an issuer before the others report it.
const NOT_ISSUING_GRACE: Duration = Duration::from_secs(30);
/// The maximum length of a reported problem. Longer ones are truncated.
const TEXT_CHARACTERS_MAX: usize = 2048;

/// The reports that one server has received.
#[derive(Default)]
pub struct Reports {
    own_settings: OnceLock<SettingValues>,
    /// The channel to, and the report of, each server of this datacenter that responded to the last poll.
    peers: Mutex<BTreeMap<NodeId, (Channel, ReportResponse)>>,
    /// The reports that other datacenters sent to this server.
    datacenters: Mutex<BTreeMap<Name, DatacenterReport>>,
    /// The problem to report while the primary rejects this datacenter as unknown.
    removal: Mutex<Option<String>>,
    /// Set while this secondary refuses its primary.
    pub(super) too_old_primary: Mutex<Option<PeerTooOld>>,
    /// The last time at which the rotation was paused or waiting for federated trust domains.
    pub(crate) rotation_held_at: Mutex<Timestamp>,
    pub pod_signers: WorkerProblems,
    pub refused_claims: RefusedClaims,
    pub(crate) sign_ins: Arc<SignInResults>,
    pub(crate) postdated_leaves: super::postdated_leaves::PostdatedLeaves,
    /// The evidence of other primaries from when this server, as the leader of a primary, last queried the members.
    pub(crate) rivals: Mutex<Vec<(Arc<Datacenter>, Rival)>>,
    /// The members that this server's formation addresses omitted when it last resolved them.
    pub(crate) unlisted_members: Mutex<Vec<Name>>,
    pub(super) stored_certificates: supplied_certificates::StoredCertificates,
    not_issuing_since: Mutex<Option<Instant>>,
}

impl Reports {
    /// Records this server's settings. Only the first call has an effect.
    pub fn set_own_settings(&self, settings: SettingValues) {
        self.own_settings.get_or_init(|| settings);
    }

    /// Stores the report of another server of this datacenter, and the channel on which it arrived.
    pub fn receive_from_peer(&self, node: NodeId, channel: Channel, mut report: ReportResponse) {
        for result in std::mem::take(&mut report.sign_ins).into_iter().take(METHODS_MAX) {
            self.sign_ins.record(result);
        }

        let report = bounded_response(report);
        self.peers.lock().insert(node, (channel, report));
    }

    /// Stores the report that `datacenter` sent to this server.
    pub fn receive(&self, state: &State, datacenter: &Name, report: DatacenterReport, now: Timestamp) {
        let report = DatacenterReport { datacenter: datacenter.to_string(), received_at_ms: now.0, ..bounded(report) };
        let mut datacenters = self.datacenters.lock();
        datacenters.insert(datacenter.clone(), report);
        datacenters.retain(|name, _| state.federation().datacenter(name).is_some());
    }

    /// Returns the newest report from `datacenter` that any server of this datacenter has received, regardless of its
    /// age.
    pub fn latest(&self, datacenter: &Datacenter, now: Timestamp) -> Option<DatacenterReport> {
        let own = self.datacenters.lock().get(&datacenter.name).cloned();
        let peers = self.peers.lock();
        let relayed = peers.values().flat_map(|(_, response)| &response.datacenters);

        let is_usable = |report: &&DatacenterReport| {
            let received_at = Timestamp(report.received_at_ms);
            // A report from before the join belongs to a removed datacenter with the same name. A report dated in the
            // future was received before `carrack clock set-back`.
            report.datacenter == datacenter.name.as_str()
                && (datacenter.is_primary || received_at >= datacenter.joined_at)
                && received_at.since(now) < REPORT_TTL
        };
        relayed.chain(&own).filter(is_usable).max_by_key(|report| report.received_at_ms).cloned()
    }

    /// Returns the newest report from `datacenter`, unless it is outdated.
    pub fn current(&self, datacenter: &Datacenter, now: Timestamp) -> Option<DatacenterReport> {
        self.latest(datacenter, now).filter(|report| now.since(Timestamp(report.received_at_ms)) < REPORT_TTL)
    }

    /// Returns the rotation error that another server of this datacenter reported.
    pub(crate) fn rotation_error_of(&self, node: NodeId) -> Option<String> {
        self.peers.lock().get(&node)?.1.rotation_error.clone()
    }

    /// Returns the round-trip time to a datacenter in microseconds, if another server is the leader and has reported one.
    pub(crate) fn round_trip_to(&self, datacenter: &Name) -> Option<u64> {
        self.peers.lock().values().find_map(|(_, report)| report.round_trips_us.get(datacenter.as_str()).copied())
    }

    fn stalled_disk_of(&self, node: NodeId) -> Option<String> {
        self.peers.lock().get(&node)?.1.stalled_disk_problem.clone()
    }

    /// Returns the members that servers with empty disks would not find before they form a second CA.
    pub fn unlisted_members(&self) -> Vec<Name> {
        self.unlisted_members.lock().clone()
    }

    /// Returns the problem to report while the primary rejects this secondary as unknown.
    pub fn removal(&self) -> Option<String> {
        self.removal.lock().clone()
    }
}

/// Returns every server of this datacenter with its values of the settings that must match within `scope` (one
/// datacenter or all). The settings are empty for a server that has not responded.
fn local_servers(context: &ServerContext, state: &State, scope: Scope) -> Vec<ServerSettings> {
    let reports = &context.status.reports;
    let peers = reports.peers.lock();
    let servers = state.cluster().members().map(|member| {
        let values = if member.node == context.identity.node {
            reports.own_settings.get()
        } else {
            peers.get(&member.node).map(|(_, response)| &response.settings)
        };
        let values = values.map(|values| settings::select(values, scope)).unwrap_or_default();
        ServerSettings { node_id: member.node.0, node_name: member.name.to_string(), values }
    });
    servers.collect()
}

/// Returns whether `key` is the digest of a public key recorded for the server `member`. A peer with such a key may
/// read [`server_report`].
pub fn has_recorded_key(member: &Arc<Member>, key: Digest) -> bool {
    recorded_keys(member).contains(&key)
}

/// Returns this server's report for the other servers of its datacenter.
pub fn server_report(context: &ServerContext) -> ReportResponse {
    let reports = &context.status.reports;
    let pod_watch = &context.agent_feed.pod_watch;
    let is_leader = context.replica.subscribe().borrow().is_ready_leader();

    ReportResponse {
        sign_ins: reports.sign_ins.list(),
        settings: reports.own_settings.get().cloned().unwrap_or_default(),
        rotation_error: context.status.task_errors.error_for(ROTATE),
        datacenters: reports.datacenters.lock().values().cloned().collect(),
        backup_problem: context.backups.schedule.problem(context.replica.cluster_time()),
        audit_problem: context.audit.as_ref().and_then(|audit| audit.problem()),
        audit_retention_problem: context
            .audit
            .as_ref()
            .and_then(|audit| audit.retention_problem(context.replica.cluster_time())),
        pod_signer_problem: reports.pod_signers.first(),
        second_primary_problem: takeover::second_primary_problem(context),
        refused_promotion_problem: reports.refused_claims.problem(&context.replica.state().state),
        lost_revocation_problem: alerts::lost_revocation(&context.agent_feed, &context.replica.state().state)
            .or_else(|| lost_changes::lost_withdrawals_problem(context, &context.replica.state().state)),
        supplied_certificate_problem: supplied_certificates::problems(
            &supplied_certificates::local(context),
            context.replica.cluster_time(),
        )
        .into_iter()
        .next(),
        agent_files_problem: context.agent_feed.agents.files_problem(),
        agent_configuration_problem: context.agent_feed.agents.configuration_problem(),
        round_trips_us: if is_leader { context.federation.distances.microseconds() } else { BTreeMap::new() },
        catalog_problem: catalog::report_problem(&context.agent_feed),
        gateway_problem: super::gateways::problem(context),
        pod_watch_problem: pod_watch.problem(),
        pod_login_problem: context.agent_feed.agents.pod_login_problem(&context.replica.state().state),
        // Every server sees the same pods, so only the leader reports them.
        shared_account_problem: is_leader.then(|| pod_watch.shared_account_problem()).flatten(),
        transparent_mode_problem: is_leader.then(|| pod_watch.mesh().first_problem(&context.settings.inject)).flatten(),
        issuing_problem: issuing_problem(context),
        key_encryption: own_key_encryption(context),
        wrapping_key_problem: context.key_encryption.as_ref().and_then(|encryption| encryption.restart_problem()),
        plaintext_keys_problem: context.key_encryption.as_ref().and_then(|encryption| encryption.plaintext_problem()),
        exposed_wrapping_key_problem: context
            .key_encryption
            .as_ref()
            .and_then(|encryption| encryption.exposure_problem()),
        stalled_disk_problem: readiness::stalled_disk_problem(context),
    }
}

fn own_key_encryption(context: &ServerContext) -> Option<String> {
    Some(context.key_encryption.as_ref()?.active_backend()?.as_str().into())
}

/// Returns the backend that protects the private keys of a server, or `off`. Returns `None` if that server has not
/// responded.
pub fn key_encryption(context: &ServerContext, node: NodeId) -> Option<String> {
    let backend = if node == context.identity.node {
        own_key_encryption(context)
    } else {
        context.status.reports.peers.lock().get(&node)?.1.key_encryption.clone()
    };
    Some(backend.unwrap_or_else(|| OFF.into()))
}

fn issuing_problem(context: &ServerContext) -> Option<String> {
    let state = &context.replica.state().state;
    let leader = context.replica.subscribe().borrow().leader;
    let unreachable = context.cluster.peer_health.unreachable_servers(context.replica.cluster_time());
    let leader = leader.filter(|leader| unreachable.iter().any(|(node, _)| node == leader));

    let problem = match leader.and_then(|leader| state.cluster().member(leader)) {
        Some(leader) => Some(format!(
            "issuance fails, because the leader {} is unreachable at its advertised address {}; check the network, and \
             the leader's advertise.address",
            leader.name, leader.addresses.raft
        )),
        None if context.issuance.service.issuer().is_some() => None,
        None => Some(format!(
            "issuance fails, because the server has {}",
            missing_issuer_reason(state, context.identity.node)
        )),
    };

    let mut since = context.status.reports.not_issuing_since.lock();
    if problem.is_none() {
        *since = None;
        return None;
    }

    let failing_since = since.get_or_insert_with(Instant::now);
    if failing_since.elapsed() < NOT_ISSUING_GRACE {
        return None;
    }
    problem
}

/// Returns this datacenter's report for another datacenter.
pub fn datacenter_report(context: &ServerContext, state: &State) -> DatacenterReport {
    let revision = |table| {
        let cursor = state.federation().replication_progress(table).cursor;
        if cursor.reading.is_none() && cursor.after.is_none() { cursor.revision.0 } else { 0 }
    };
    let mut report = DatacenterReport {
        servers: local_servers(context, state, Scope::Federation),
        ca_revision: revision(Table::Ca),
        revocations_revision: revision(Table::Revocations),
        revoked_issuers_revision: revision(Table::RevokedIssuers),
        is_halted: state.cluster().is_halted(),
        ..DatacenterReport::default()
    };

    if state.cluster().primary().is_none() {
        let roots = alerts::compromised_roots(context, state).into_iter();
        report.compromised_roots =
            roots.map(|root| CompromisedRoot { id: root.id.0.to_vec().into(), problem: root.problem }).collect();
        report.stalled_rotation = alerts::stalled_rotation(context, state);
        let now = context.replica.cluster_time();
        report.cut_off_meshes = meshes::cut_off_problems(state, now);
        report.meshes_with_revoked_root = meshes::revoked_root_problems(state, now);
        report.unfinished_switchover = switchover::problems::unfinished(state, now);
    } else {
        report.post_quantum = Some(post_quantum::readiness(&context.login, state, post_quantum::REPORTED_RECORDS_MAX));
        waits::add_to_report(context, state, &mut report);
        lost_changes::add_to_report(context, state, &mut report);
    }

    parties::add_to_report(context, state, &mut report);
    if state.cluster().primary().is_none() {
        report.global_auth_methods = stranded_methods::global_method_keys(state);
        report.switchover_target = causes::target_in_progress(state, context.now()).map(Name::to_string);
    } else {
        report.stranded_methods_problem = stranded_methods::problem(context, state);
        report.join_secret_problem = context.status.task_errors.error_for(join_secret::TASK_NAME);
        report.stalled_disk_problem = first_stalled_disk(context, state);
    }
    report
}

/// Describes the first server of this datacenter whose write to its Raft log hangs.
fn first_stalled_disk(context: &ServerContext, state: &State) -> Option<String> {
    state.cluster().members().find_map(|member| {
        let problem = if member.node == context.identity.node {
            readiness::stalled_disk_problem(context)
        } else {
            context.status.reports.stalled_disk_of(member.node)
        };
        Some(format!("on server {}, {}", member.name, problem?))
    })
}

pub(crate) fn shorten(text: &str) -> String {
    text.chars().take(TEXT_CHARACTERS_MAX).collect()
}

fn bounded(mut report: DatacenterReport) -> DatacenterReport {
    report.servers.truncate(MEMBERS_MAX);
    report.servers.retain(|server| Name::parse("node name", &server.node_name).is_ok());
    for server in &mut report.servers {
        server.values = settings::select(&server.values, Scope::Federation);
    }

    report.compromised_roots.truncate(ROOTS_MAX);
    for root in &mut report.compromised_roots {
        root.problem = shorten(&root.problem);
    }

    if let Some(readiness) = &mut report.post_quantum {
        readiness.consumers = readiness
            .consumers
            .iter()
            .take(post_quantum::CONSUMER_KINDS_MAX)
            .map(|consumer| shorten(consumer))
            .collect();
    }

    for problems in [&mut report.parties_accepting_revoked, &mut report.parties_rejecting_valid] {
        *problems = problems.iter().take(waits::REPORTED_PROBLEMS_MAX).map(|problem| shorten(problem)).collect();
    }
    for problem in [
        &mut report.stalled_rotation,
        &mut report.unfinished_switchover,
        &mut report.lost_changes,
        &mut report.lost_withdrawals,
        &mut report.join_secret_problem,
        &mut report.stalled_disk_problem,
        &mut report.stranded_methods_problem,
    ] {
        *problem = problem.as_deref().map(shorten);
    }
    report.global_auth_methods.truncate(stranded_methods::KEYS_MAX);
    report.global_auth_methods.retain(|key| key.len() <= stranded_methods::KEY_BYTES_MAX);
    report.inheritance.clear();
    report.switchover_target.take_if(|name| Name::parse("datacenter", name).is_err());
    parties::bound(&mut report);
    for problems in [&mut report.cut_off_meshes, &mut report.meshes_with_revoked_root] {
        *problems = problems.iter().take(meshes::PROBLEMS_MAX).map(|problem| shorten(problem)).collect();
    }
    report
}

fn bounded_response(mut response: ReportResponse) -> ReportResponse {
    response.settings = settings::select(&response.settings, Scope::Datacenter);
    response.datacenters = response.datacenters.into_iter().take(DATACENTERS_MAX).map(bounded).collect();
    response.round_trips_us = response.round_trips_us.into_iter().take(DATACENTERS_MAX).collect();
    response.rotation_error = response.rotation_error.as_deref().map(shorten);
    response.key_encryption = response.key_encryption.as_deref().map(shorten);

    for field in server_problems::fields() {
        let problem = field(&mut response);
        *problem = problem.as_deref().map(shorten);
    }
    response
}
