//! The problems that a server finds in itself and reports to its peers, so that every server's status lists them.

use carrack_authority::{State, cluster::member::Member, id::NodeId};
use carrack_base::{
    config::key_encryption::{OFF, WRAPPING_KEY},
    telemetry::problems::{Problem, ProblemCode as Code},
};
use carrack_proto::server::ReportResponse;

use super::{key_encryption, server_report};
use crate::{context::ServerContext, status::waits::with_awaited_subscribers};

type ReportField = fn(&mut ReportResponse) -> &mut Option<String>;

/// Each problem of a server's report, in the order of the list of problems. A peer's text is truncated and listed only
/// through this table.
const SERVER_PROBLEMS: &[(Section, Code, ReportField)] = &[
    (Section::Recovery, Code::SecondPrimary, |report| &mut report.second_primary_problem),
    (Section::Recovery, Code::PromotionRefused, |report| &mut report.refused_promotion_problem),
    (Section::Recovery, Code::RevocationLost, |report| &mut report.lost_revocation_problem),
    (Section::Server, Code::DiskStalled, |report| &mut report.stalled_disk_problem),
    (Section::Server, Code::BackupFailing, |report| &mut report.backup_problem),
    (Section::Server, Code::WrappingKeyUnavailable, |report| &mut report.wrapping_key_problem),
    (Section::Server, Code::WrappingKeyExposed, |report| &mut report.exposed_wrapping_key_problem),
    (Section::Server, Code::KeysNotEncrypted, |report| &mut report.plaintext_keys_problem),
    (Section::Server, Code::PodSignerFailing, |report| &mut report.pod_signer_problem),
    (Section::Server, Code::AuditFailing, |report| &mut report.audit_problem),
    (Section::Server, Code::AuditOverflow, |report| &mut report.audit_retention_problem),
    (Section::Clients, Code::SuppliedCertificateExpiring, |report| &mut report.supplied_certificate_problem),
    (Section::Clients, Code::AgentFilesFailing, |report| &mut report.agent_files_problem),
    (Section::Clients, Code::AgentConfigurationFailing, |report| &mut report.agent_configuration_problem),
    (Section::Clients, Code::CatalogOutdated, |report| &mut report.catalog_problem),
    (Section::Clients, Code::GatewayMissing, |report| &mut report.gateway_problem),
    (Section::Clients, Code::PodWatchFailing, |report| &mut report.pod_watch_problem),
    (Section::Clients, Code::PodLoginRefused, |report| &mut report.pod_login_problem),
    (Section::Clients, Code::ServiceAccountShared, |report| &mut report.shared_account_problem),
    (Section::Clients, Code::MtlsNotEnforced, |report| &mut report.transparent_mode_problem),
    (Section::Clients, Code::ServerNotIssuing, |report| &mut report.issuing_problem),
];

/// A position in the list of problems, which keeps related problems together.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::status) enum Section {
    /// The consequences of a promotion or a recovery.
    Recovery,
    /// The server's backups, keys, signers and audit log.
    Server,
    /// The service that the server gives to its agents and other clients.
    Clients,
}

/// Lists the problems of every server of this datacenter.
pub(in crate::status) struct ServerProblems<'a> {
    context: &'a ServerContext,
    state: &'a State,
    /// Built only once, because building it scans all connected agents.
    own_report: ReportResponse,
}

impl<'a> ServerProblems<'a> {
    pub(in crate::status) fn new(context: &'a ServerContext, state: &'a State) -> Self {
        Self { context, state, own_report: server_report(context) }
    }

    pub(in crate::status) fn list(&mut self, section: Section) -> Vec<Problem> {
        let rows = SERVER_PROBLEMS.iter().filter(|(row_section, ..)| *row_section == section);
        rows.flat_map(|&(_, code, field)| self.problems(code, field)).collect()
    }

    fn problems(&mut self, code: Code, field: ReportField) -> Vec<Problem> {
        let context = self.context;
        let state = self.state;
        let own_node = context.identity.node;

        let reported = match code {
            // This server's readiness already says why it cannot issue, and a leaving server is not expected to.
            Code::ServerNotIssuing => self.reported(field, |member| member.node != own_node && !member.is_leaving),
            Code::DiskStalled => self.reported(field, |member| member.node != own_node),
            _ => self.reported(field, |_| true),
        };

        let problems = reported.into_iter().map(|(node, message)| match code {
            Code::ServerNotIssuing => with_awaited_subscribers(context, state, node, code.with(message)),
            _ => code.with(message),
        });

        let mut problems: Vec<Problem> = problems.collect();
        if code == Code::KeysNotEncrypted {
            problems.extend(code.each(partial_encryption_problem(context, state)));
        }
        problems
    }

    /// Returns one message for each selected server whose report has `field` set.
    fn reported(&mut self, field: ReportField, is_selected: impl Fn(&Member) -> bool) -> Vec<(NodeId, String)> {
        let mut peers = self.context.status.reports.peers.lock();
        let mut messages = Vec::new();

        for member in self.state.cluster().members().filter(|member| is_selected(member)) {
            let report = if member.node == self.context.identity.node {
                Some(&mut self.own_report)
            } else {
                peers.get_mut(&member.node).map(|(_, report)| report)
            };

            if let Some(Some(problem)) = report.map(field) {
                messages.push((member.node, format!("on server {}, {problem}", member.name)));
            }
        }
        messages
    }
}

/// Returns a problem if some of the responding servers encrypt their private keys, and others do not.
fn partial_encryption_problem(context: &ServerContext, state: &State) -> Option<String> {
    let responding = state
        .cluster()
        .members()
        .filter_map(|member| Some((member.name.as_str(), key_encryption(context, member.node)?)));
    let (plaintext, encrypted): (Vec<_>, Vec<_>) = responding.partition(|(_, backend)| backend == OFF);
    if plaintext.is_empty() || encrypted.is_empty() {
        return None;
    }

    Some(format!(
        "some servers encrypt their private keys, but these do not: {}. A copy of one of their disks still \
         compromises the CA; set {WRAPPING_KEY} on every server",
        Vec::from_iter(plaintext.into_iter().map(|(name, _)| name)).join(", ")
    ))
}

/// Returns the fields of a report that contain a problem.
pub(super) fn fields() -> impl Iterator<Item = ReportField> {
    SERVER_PROBLEMS.iter().map(|(.., field)| *field)
}
