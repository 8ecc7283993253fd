//! Dispatches each command. A command that writes one part goes directly to that part. The modules below hold the
//! commands that write several parts, or whose checks need most of them. They validate first, and then call each part.

mod access;
mod acme;
mod ca_config;
mod cluster;
mod compromise;
mod crls;
mod datacenter_removal;
mod expiry;
mod federation;
mod freeze;
mod handback;
mod import;
mod issuance;
mod issuer_withdrawal;
mod lost_changes;
mod members;
mod namespace_deletion;
mod parties;
mod people;
mod promotion;
mod promotion_limits;
pub(super) mod reattachment;
mod recovery;
mod release;
mod replication;
mod restore;
mod revocation;
mod rollback;
mod root_removal;
mod rotation;
mod switchover;
mod takeover;
mod tombstones;
mod unverified_copy;

use std::collections::BTreeSet;

use super::{ApplyContext, State, check};
use crate::{
    catalog::QueryWrite,
    cluster::join_secret::Retirement,
    command::Command,
    id::NodeId,
    outcome::{Outcome, Rejection},
    recovery::command::RecoveryCommand,
    revocation::exposure::{Dismissal, RemovalDecision},
    state::replay::NAMESPACE_LIMITS,
    x509::leaf_name::{LeafName, leaf_names},
};

/// The DNS names of a leaf that has only a SPIFFE ID.
const NO_NAMES: BTreeSet<LeafName> = BTreeSet::new();

impl State {
    pub(super) fn decide(
        &mut self,
        change: &mut ApplyContext,
        proposer: NodeId,
        command: &Command,
    ) -> Result<Outcome, Rejection> {
        match command {
            Command::Bootstrap(bootstrap) => return self.bootstrap(change, bootstrap, None),
            Command::BootstrapSecondary { bootstrap, primary } => {
                return self.bootstrap(change, bootstrap, Some(primary));
            }
            _ => {}
        }

        if self.cluster.identity().is_none() {
            return Err(Rejection::NotBootstrapped);
        }
        // No older release can replay a log that has a forced entry, so the level must show that in every case.
        if !matches!(command, Command::ForceFeatureLevel) {
            self.cluster.check_level(command)?;
        }
        if self.cluster.supports(NAMESPACE_LIMITS) {
            self.check_share(command)?;
            self.access.check_default_roles(command)?;
        }

        match command {
            Command::Bootstrap(_) | Command::BootstrapSecondary { .. } => Err(Rejection::AlreadyBootstrapped),
            Command::RaiseFeatureLevel { expected, level } => self.raise_feature_level(change, *expected, *level),
            Command::ForceFeatureLevel => Ok(self.force_feature_level(change)),
            Command::SetHalt { halted } => Ok(self.cluster.set_halt(change, *halted)),
            Command::SetCaConfig { expected, config, rotation_period, rotation } => {
                self.set_ca_config(change, *expected, config, *rotation_period, rotation.as_deref())
            }
            Command::SetCaSettings(settings) => self.set_ca_settings(change, settings),
            Command::CreateJoinToken(token) => self.cluster.create_join_token(change, token),
            Command::AdmitServer(server) => self.cluster.admit_server(change, server),
            Command::AnnounceServer { node, addresses, supports } => {
                self.cluster.announce_server(change, proposer, *node, addresses, *supports)
            }
            Command::RequestServerCertificate { node, request } => {
                self.cluster.request_server_certificate(change, proposer, *node, request)
            }
            Command::RecordServerCertificate { node, expected, certificate } => {
                self.cluster.record_server_certificate(change, &self.roots, *node, *expected, certificate)
            }
            Command::RequestRemoval { node } => self.cluster.request_removal(change, *node),
            Command::RemoveLostServer { node } => self.remove_lost_server(change, *node),
            Command::RemoveServer { node, expected } => self.remove_server(change, *node, *expected),
            Command::PublishRoot { ca, root } => self.roots.publish_root(change, &self.cluster, *ca, root),
            Command::ActivateRoot { ca, root, expected, expected_active } => {
                self.activate_root(change, *ca, root, *expected, expected_active.as_ref())
            }
            Command::ResealRoot { ca, root, expected, sealed } => {
                self.roots.reseal_root(change, &self.cluster, *ca, root, *expected, sealed)
            }
            Command::RequestIssuer(request) => {
                self.issuance.request_issuer(change, &self.cluster, &self.roots, &self.revocation, proposer, request)
            }
            Command::RecordIssuer(signed) => self.record_issuer(change, signed),
            Command::RecordIssuance(issuance) => self.record_issuance(change, proposer, issuance, &NO_NAMES),
            Command::RecordNamedIssuance { issuance, names } => {
                self.record_issuance(change, proposer, issuance, &leaf_names(names))
            }
            Command::RecordLeaf(issuance, names) => self.record_issuance(change, proposer, issuance, names),
            Command::RecordPodLeaf(issuance, names, pod) => {
                self.record_pod_leaf(change, proposer, issuance, names, pod)
            }
            Command::Release { logins, leaves } => self.release(change, logins, leaves),
            Command::AssignDelegatedNames(assignment) => self.assign_delegated_names(change, assignment),
            Command::AssignNames(assignment) => self.put_service_names(
                change,
                assignment.expected,
                &assignment.service,
                &assignment.names,
                assignment.takes_over,
            ),
            Command::PutServiceNames { expected, service, names, takes_over } => {
                self.put_service_names(change, *expected, service, &leaf_names(names), *takes_over)
            }
            Command::PutExternalProvider { expected, provider } => {
                self.roots.put_external_provider(change, &self.cluster, *expected, provider)
            }
            Command::WriteProvider(write) => self.roots.write_provider(change, &self.cluster, write),
            Command::PutRequestedRoot { expected, requested } => {
                self.roots.put_requested_root(change, &self.cluster, *expected, requested)
            }
            Command::DeleteRequestedRoot { key } => Ok(self.roots.delete_requested_root(change, key)),
            Command::BootstrapAcl { token, reset } => self.access.bootstrap_acl(change, &self.cluster, token, *reset),
            Command::PutToken { expected, token } => self.access.put_token(change, &self.cluster, *expected, token),
            Command::PutLoginToken { token, subject } => {
                self.access.put_login_token(change, &self.cluster, token, subject)
            }
            Command::PutAnnotated { expected, object } => self.put_annotated(change, *expected, object),
            Command::SetTokenSecretKey { expected, key } => {
                self.access.set_token_secret_key(change, &self.cluster, *expected, key.as_deref())
            }
            Command::Import(step) => self.import(change, step),
            Command::DeleteToken { accessor } => self.access.delete_token(change, &self.cluster, *accessor),
            Command::PutPolicy { expected, policy } => self.access.put_policy(change, &self.cluster, *expected, policy),
            Command::DeletePolicy { policy } => self.access.delete_policy(change, &self.cluster, *policy),
            Command::CreateFederationToken(token) => {
                self.federation.create_federation_token(change, &self.cluster, &self.recovery, token)
            }
            Command::AdmitDatacenter(admit) => self.admit_datacenter(change, admit),
            Command::AnnounceDatacenter(facts) => self.federation.announce_datacenter(change, &self.cluster, facts),
            Command::RemoveDatacenter { name } => self.remove_and_record_datacenter(change, name),
            Command::RecordRemoteIssuer(issuer) => self.issuance.record_remote_issuer(
                change,
                &self.cluster,
                &self.federation,
                &self.roots,
                &self.revocation,
                issuer,
            ),
            Command::ReplicateFromPrimary(update) => self.replicate_from_primary(change, update),
            Command::AnnounceServersOf { datacenter, cluster, servers } => {
                self.announce_servers_of(change, datacenter, cluster, servers)
            }
            Command::RevokeLeaf { serial, until, reason } => self.revoke_leaf(change, serial, *until, reason),
            Command::CreateAgentToken(token) => self.cluster.create_agent_token(change, token),
            Command::CreateAgentTokenForNode(token, node) => {
                self.cluster.create_agent_token_for_node(change, &self.access, token, node)
            }
            Command::CreateAgentTokenForPod(token, pod) => {
                self.cluster.create_agent_token_for_pod(change, &self.access, token, pod)
            }
            Command::AdmitAgent { secret, node, public_key } => self.admit_agent(change, secret, node, *public_key),
            Command::RemoveAgent { node, expected } => self.remove_agent(change, node, *expected),
            Command::RetireAgent { node, expected } => self.retire_agent(change, node, *expected),
            Command::UpdateInstances(updates) => {
                self.catalog.update_instances(change, &self.cluster, &self.access, updates)
            }
            Command::UpdateNodes(node_changes) => self.catalog.update_nodes(change, &self.cluster, node_changes),
            Command::PutQuery { id, name, target, based_on } => {
                let definition = target.clone().into();
                let write = QueryWrite { id: *id, name: name.clone(), definition, based_on: *based_on };
                self.catalog.put_query(change, &self.access, write)
            }
            Command::PutExtendedQuery(write) => self.catalog.put_query(change, &self.access, (**write).clone()),
            Command::OrderDatacenters(order) => self.catalog.order_datacenters(change, order),
            Command::ChangeAgentSettings(settings) => self.cluster.change_agent_settings(change, settings),
            Command::DeleteQuery { id, based_on } => self.catalog.delete_query(change, *id, *based_on),
            Command::PutIntention { expected, intention } => {
                self.access.put_intention(change, &self.cluster, &self.federation, *expected, intention)
            }
            Command::DeleteIntention { destination, source } => {
                self.access.delete_intention(change, &self.cluster, destination, source)
            }
            Command::PutServiceIntentions { expected, destination, intentions } => self.access.put_service_intentions(
                change,
                &self.cluster,
                &self.federation,
                &self.revisions,
                *expected,
                (destination, intentions),
            ),
            Command::DeleteServiceIntentions { expected, destination } => {
                self.access.delete_service_intentions(change, &self.cluster, &self.revisions, *expected, destination)
            }
            Command::RevokeIssuer { issuer, reason, is_forced } => {
                self.revoke_issuer(change, issuer, reason, *is_forced)
            }
            Command::DrainIssuer(issuer) => self.drain_issuer(change, issuer),
            Command::WithdrawIssuer(issuer) | Command::ForceIssuerWithdrawal(issuer) => {
                self.withdraw_issuer(change, issuer)
            }
            Command::StartRotation(request) => {
                self.roots.start_rotation(change, &self.cluster, &self.issuance, request)
            }
            Command::PublishRotationRoot { rotation, expected, root } => {
                self.roots.publish_rotation_root(change, &self.cluster, &self.issuance, *rotation, *expected, root)
            }
            Command::CrossSignRoot { root, expected, cross_cert } => {
                self.roots.record_cross_cert(change, &self.cluster, root, *expected, cross_cert)
            }
            Command::ControlRotation { rotation, control } => self.control_rotation(change, *rotation, *control),
            Command::RollBack { rotation } => self.roll_back(change, *rotation),
            Command::FinishRotation { rotation, expected } => {
                self.roots.finish_rotation(change, &self.cluster, *rotation, *expected)
            }
            Command::PruneRoot { root, expected } => self.prune_root(change, root, *expected),
            Command::TaintRoot { root, reason } => self.taint_root(change, root, reason),
            Command::RevokeRoot { root, reason, is_forced } => self.revoke_root(change, root, reason, *is_forced),
            Command::SetRotationPeriod { period } => self.roots.set_rotation_period(change, &self.cluster, *period),
            Command::FollowActivation { activation } => self.apply_pending_activation(change, *activation),
            Command::AnnounceProgress { datacenter, cluster, progress } => {
                self.roots.announce_progress(change, &self.cluster, &self.federation, datacenter, cluster, progress)
            }
            Command::AnnounceReader { reader, reads } => {
                self.cluster.announce_reader(change, &self.federation, reader, *reads)
            }
            Command::AcknowledgeBundle { node, bundle, lagging } => {
                check::proposed_by_self(*node, proposer)?;
                self.roots.acknowledge_bundle(change, &self.cluster, &self.revisions, *node, *bundle, lagging)
            }
            Command::RecordPodBundle(bundle) => self.access.record_pod_bundle(change, bundle),
            Command::RecordClocks { ahead } => Ok(self.cluster.record_clocks(change, *ahead)),
            Command::SetTimeBack { clocks } => self.set_time_back(change, *clocks),
            Command::DeleteUnusedToken { secret } => self.delete_unused_token(change, secret),
            Command::ReplaceServerRoot { expected_active, root } => self.roots.replace_server_root(
                change,
                &self.cluster,
                &self.issuance,
                &self.revocation,
                expected_active,
                root,
            ),
            Command::PruneServerRoot { root, expected } => {
                self.roots.prune_server_root(change, &self.cluster, root, *expected)
            }
            Command::ReportCompromise { datacenter, node, reason } => {
                self.report_compromise(change, datacenter, *node, reason)
            }
            Command::CloseCompromise { datacenter, node } => self.close_compromise(change, datacenter, *node),
            Command::CreateJoinTokenBy { token, creator } => self.cluster.create_join_token_by(change, token, *creator),
            Command::PutRole { expected, role } => self.put_role(change, *expected, role),
            Command::DeleteRole { role } => self.access.delete_role(change, &self.cluster, *role),
            Command::PutAuthMethod { expected, method } => {
                self.access.put_auth_method(change, &self.cluster, *expected, method)
            }
            Command::DeleteAuthMethod { name } => self.delete_auth_method(change, name),
            Command::PutBindingRule { expected, rule } => {
                self.access.put_binding_rule(change, &self.cluster, *expected, rule)
            }
            Command::DeleteBindingRule { id } => Ok(self.access.delete_binding_rule(change, &self.cluster, id)),
            Command::DescribeCaConfig { expected, keys } => {
                self.roots.describe_ca_config(&self.cluster, *expected, keys)
            }
            Command::PublishJwtKey(key) => {
                self.issuance.publish_jwt_key(change, &self.cluster, &self.federation, &self.revocation, proposer, key)
            }
            Command::ConfirmJwtKey { key, datacenter } => {
                self.cluster.require_primary("a JWT-SVID signing key")?;
                Ok(self.issuance.confirm_jwt_key(change, key, datacenter))
            }
            Command::DeleteJwtKey { key } => self.issuance.delete_jwt_key(change, &self.cluster, key),
            Command::PutFederatedBundle { expected, bundle } => {
                self.federation.put_federated_bundle(change, &self.cluster, *expected, bundle)
            }
            Command::DeleteFederatedBundle { trust_domain } => {
                self.federation.delete_federated_bundle(change, &self.cluster, trust_domain)
            }
            Command::NotePortFlows(observations) => self.access.record_port_flows(change, &self.cluster, observations),
            Command::NoteDroppedTraffic(scopes) => self.access.record_dropped_traffic(change, scopes),
            Command::NoteFlows(observations) => self.access.record_flows(change, &self.cluster, observations),
            Command::AnnounceRefreshHint { host, refresh_hint } => {
                self.roots.announce_refresh_hint(change, &self.cluster, &self.federation, proposer, host, *refresh_hint)
            }
            Command::StageRestore(chunk) => self.recovery.stage_restore(change, chunk),
            Command::CommitRestore { restore, chunks, expected } => {
                self.commit_restore(change, *restore, *chunks, *expected)
            }
            Command::SetRecoveryRecipients { recipients } => self.set_recovery_recipients(change, recipients),
            Command::SetSuccessionKey(key) => self.roots.set_succession_key(change, &self.cluster, key.as_deref()),
            Command::Promote { root_key } => self.promote(change, root_key.as_ref(), false),
            Command::PromotePaused => self.promote(change, None, true),
            Command::Switchover(step) => self.switch_over(change, step),
            Command::Recovery(command) => self.apply_recovery_command(change, command),
            Command::LimitPromotion(limit) => self.limit_promotion(change, limit),
            Command::Reattach { primary, is_successor } => self.reattach(change, primary, *is_successor),
            Command::ReattachDatacenter(admit) => self.reattach_datacenter(change, admit),
            Command::MergeHandback { datacenter, cluster, part } => {
                self.merge_handback(change, (datacenter, cluster), part)
            }
            Command::Supersede { datacenter, cluster } => {
                self.cluster.supersede(change, &self.federation, datacenter, cluster)
            }
            Command::DismissLostServers => {
                self.roots.remove_former_primaries(change);
                self.roots.forget_lost_servers(change);
                Ok(self.recovery.dismiss_lost_servers(change))
            }
            Command::AnnounceProxies(announcement) => {
                self.roots.announce_proxies(change, &self.cluster, &self.federation, announcement)
            }
            Command::ConfirmMesh(confirmation) => self.roots.confirm_mesh(change, &self.cluster, confirmation),
            Command::Acme(command) => self.apply_acme_command(change, proposer, command),
            Command::Crl(command) => self.apply_crl_command(change, command),
            Command::Party(command) => self.apply_party_command(change, proposer, command),
            Command::Person(command) => self.apply_person_command(change, proposer, command),
            Command::EndHandbackHold => Ok(self.recovery.end_handback_hold(change)),
            Command::RestoreRootKey { root, key } => self.restore_root_key(change, root, key),
            Command::ActivateJoinSecret { fingerprint } => self.cluster.activate_join_secret(change, fingerprint),
            Command::DisableJoinSecret => Ok(self.cluster.retire_join_secret(change, Retirement::Disabled)),
            Command::AdmitServerWithSecret(server) => self.cluster.admit_server_with_secret(change, server),
            Command::RevokeLeaves(revocations) => self.revoke_leaves(change, revocations),
            Command::RevokeForwardedLeaves(datacenter, revocations) => {
                self.revoke_within_share(change, datacenter, revocations)
            }
            Command::RevokeDatacenter { name, includes_member, reason } => {
                self.revoke_datacenter(change, name, *includes_member, reason)
            }
            Command::Dismiss(Dismissal::ProviderCredentials) => self.dismiss_provider_credentials(change),
            Command::Dismiss(Dismissal::Root(root)) => self.roots.dismiss_root_warnings(change, &self.cluster, root),
            Command::Dismiss(Dismissal::Datacenter(name)) => self
                .revocation
                .decide_removal(change, &self.cluster, name, &RemovalDecision::Dismissed)
                .map(|_| Outcome::Done),
            Command::RecordLogin(login) => self.access.record_login(change, &self.cluster, login),
            Command::RecordPodLogin(login, agent) => self.access.record_pod_login(change, &self.cluster, login, agent),
            Command::ExtendLogins { evaluated, admitted } => {
                Ok(self.access.extend_logins(change, &self.cluster, &self.roots, &self.revisions, *evaluated, admitted))
            }
        }
    }

    fn apply_recovery_command(
        &mut self,
        change: &mut ApplyContext,
        command: &RecoveryCommand,
    ) -> Result<Outcome, Rejection> {
        match command {
            RecoveryCommand::RecordRollback { last_index } => Ok(self.record_rollback(change, *last_index)),
            RecoveryCommand::Follow { former, primary, history, is_former_member } => {
                self.follow_successor(change, former, (primary, history), *is_former_member)
            }
            RecoveryCommand::StepDown { primary } => self.attach_with_token(change, primary, false),
            RecoveryCommand::PromoteMutual { root_key, history, pauses_before_activation } => {
                self.promote_mutual(change, root_key.as_ref(), history, *pauses_before_activation)
            }
            RecoveryCommand::Certify(certificate) => self.recovery.certify(change, &self.cluster, certificate),
            RecoveryCommand::PrepareResync { primary, inheritance } => {
                self.prepare_resync(change, primary, inheritance)
            }
            RecoveryCommand::DismissLostChanges { count } => self.recovery.dismiss_lost_changes(*count),
            RecoveryCommand::SpendToken(secret) => Ok(self.recovery.spend_token(*secret)),
            RecoveryCommand::PromoteTarget { id, providers, keys } => {
                self.promote_target_with_keys(change, id, providers, keys)
            }
            RecoveryCommand::DeclineSwitchover(id) => self.decline_switchover(change, id),
            RecoveryCommand::CancelSwitchover(id) => self.cancel_switchover(change, id),
            RecoveryCommand::EndReplicationHold => Ok(self.recovery.end_replication_hold()),
        }
    }
}
