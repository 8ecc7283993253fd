//! Starts all background tasks of a server, other than its listeners. Each task runs until the server stops.

use std::sync::Arc;

use carrack_authority::federation::Datacenter;
use carrack_base::{config::Recovery, tls::clock::TlsClock};
use carrack_federation::secondary::SecondaryStatus;
use carrack_server::{
    agent_feed::{
        acknowledge::acknowledge_bundles,
        connections::announce_agents,
        party_reports::record_parties,
        shared_messages::{self, SharedMessages},
        traffic::record_flows,
    },
    backup::schedule::BackupTask,
    catalog::write_instances,
    cluster::{
        disk_reserve::DiskReserveTask, leaderless::LeaderlessTask, member_record::MemberRecordTask, peer_health,
        rollback::RollbackTask, trust_task::TrustTask,
    },
    context::ServerContext,
    enroll::{
        bootstrap::{BootstrapSettings, BootstrapTask},
        federation_token::FederationTokenText,
        formation_guards::{MarkerTask, UnlistedMembersTask},
        join_primary::JoinPrimaryTask,
        join_secret::JoinSecretTask,
        reattach::ReattachTask,
    },
    federation::{
        handback::HandbackHoldTask,
        leaf_revocations::ForwardRevocationsTask,
        refresh_hint::RefreshHintTask,
        secondary::replicate_from_primary,
        succession::SuccessionTask,
        switchover::SwitchoverTask,
        wan::{PrimaryWanClient, ReplicaLog, WanChannels},
    },
    issuance::{issuer_renewal::OwnIssuerTask, jwt_key_task::JwtKeyTask, listener_leaf::ListenerLeafTask},
    leader::{
        catalog_nodes::CatalogNodesTask,
        compromise::CompromiseTask,
        dismiss_programs::DismissProgramsTask,
        federated_bundles::FederatedBundlesTask,
        fence::FenceTask,
        initialize::InitializeTask,
        members::MembersTask,
        merge_intentions::MergeIntentionsTask,
        namespaces::NamespacesTask,
        nearest::NearestDatacentersTask,
        offboarding::OffboardingTask,
        provider_health::ProviderHealthTask,
        prune::PruneTask,
        publish_server_ca::{PublishServerCaTask, webhook::PublishWebhookCaTask},
        remove_agents::RemoveAgentsTask,
        reviewer_tokens::ReviewerTokensTask,
        rotate::RotateTask,
        seal::SealTask,
        second_primary::SecondPrimaryTask,
        server_ca::ServerCaTask,
        service_accounts::ServiceAccountsTask,
        sign::{SERVER_CERTIFICATE_TTL, SignTask},
        survivor::SurvivorTask,
    },
    monitoring::metrics_task::refresh_metrics,
    reconciler::{Task, run},
    service::login::extension::ExtendLoginsTask,
    status::reports::{self, settings::shared_values},
};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{
    initial_setup::AfterInitialSetup,
    server::ServerTasks,
    start::{OpenedServer, ServerBuilder},
    start_error::StartError,
};

/// The channels on which background tasks publish updates to the API handlers.
pub(super) struct TaskSenders {
    pub(super) secondary: watch::Sender<Option<SecondaryStatus>>,
    pub(super) shared_messages: watch::Sender<Arc<SharedMessages>>,
}

impl ServerBuilder {
    /// Starts every reconciler. `primary` is the primary's record if this datacenter is about to bootstrap as a
    /// secondary.
    pub(super) fn start_reconcilers(
        &self,
        opened: &OpenedServer,
        context: &Arc<ServerContext>,
        log: Arc<ReplicaLog>,
        primary: Option<Datacenter>,
        tasks: &mut ServerTasks,
    ) -> Result<(), StartError> {
        context.status.reports.set_own_settings(shared_values(&self.config));

        let primary = primary.map(|primary| self.with_external_addresses(primary)).transpose()?;
        let mut reconcilers = self.reconcilers(opened, context, self.bootstrap_settings(primary));

        let after_setup = |task| AfterInitialSetup::wrap(task, context, &self.config.formation);
        reconcilers.extend(self.join_primary_task(context, &opened.clock.tls())?.map(after_setup));
        if let Some(file) = &self.config.formation.join_secret_file {
            reconcilers.push(Arc::new(JoinSecretTask::new(context.replica.clone(), file.clone())));
        }

        reconcilers.extend(context.key_encryption.clone().map(|task| task as Arc<dyn Task>));
        let linkerd_leaf = context.issuance.linkerd.as_ref().map(|linkerd| &linkerd.leaf);
        for leaf in linkerd_leaf.into_iter().chain(&context.federation.bundle_leaf) {
            reconcilers.push(Arc::new(ListenerLeafTask { context: context.clone(), leaf: leaf.clone() }));
        }

        reconcilers.extend(
            BackupTask::new(context.clone(), self.keys.backup_signer(), self.config.backup.clone())
                .map(|task| Arc::new(task) as Arc<dyn Task>),
        );
        reconcilers.push(Arc::new(JwtKeyTask::new(context.clone())));
        if let Some(remove_after) = self.config.agent_remove_after {
            reconcilers.push(Arc::new(RemoveAgentsTask { context: context.clone(), remove_after }));
        }
        reconcilers.push(Arc::new(DismissProgramsTask(context.clone())));
        reconcilers.push(Arc::new(OffboardingTask(context.clone())));
        reconcilers.push(Arc::new(CatalogNodesTask(context.clone())));
        reconcilers.push(Arc::new(NearestDatacentersTask(context.clone())));
        reconcilers.extend(carrack_server::crl::tasks(context, self.keys.issuers(), self.keys.roots()));

        if let Some(task) = PublishWebhookCaTask::new(context.login.kubernetes.clone(), &self.config.inject) {
            reconcilers.push(Arc::new(task));
        }

        reconcilers.push(Arc::new(FenceTask::new(context.clone())));
        reconcilers.push(Arc::new(SecondPrimaryTask(context.clone())));
        reconcilers.push(Arc::new(SuccessionTask::new(context.clone())));
        reconcilers.push(Arc::new(RollbackTask(context.clone())));
        reconcilers.push(Arc::new(SwitchoverTask { context: context.clone(), keys: self.keys.roots() }));
        reconcilers
            .push(Arc::new(HandbackHoldTask { replica: context.replica.clone(), held_since: Default::default() }));
        if let Some(contact) = self.reattachment_contact(&opened.identity)? {
            reconcilers.push(after_setup(Arc::new(ReattachTask::new(log, contact))));
        }

        if let Some(path) = self.config.formation.marker_file.clone() {
            reconcilers.push(Arc::new(MarkerTask { path, is_done: false.into() }));
        }
        if let Some(expected) = self.config.formation.expected_servers {
            let network = self.ports.network.clone();
            let listen = self.config.listen.grpc;
            reconcilers.push(Arc::new(UnlistedMembersTask { context: context.clone(), network, listen, expected }));
        }

        reconcilers.push(Arc::new(FederatedBundlesTask {
            replica: context.replica.clone(),
            clock: opened.clock.tls(),
            fetch_status: context.federation.bundle_fetches.clone(),
        }));

        let replica = &context.replica;
        let reserve = self.config.disk_reserve;
        reconcilers.push(Arc::new(DiskReserveTask::new(
            replica.clone(),
            context.data_directory.clone(),
            reserve,
            context.metrics.clone(),
        )));
        if context.data_directory.is_recovery_requested()? {
            reconcilers.push(Arc::new(SurvivorTask {
                own_id: context.identity.node,
                replica: replica.clone(),
                data: context.data_directory.clone(),
            }));
        }

        for task in reconcilers {
            tasks.all_but_raft.spawn(run(
                task,
                replica.clone(),
                context.status.task_errors.clone(),
                context.stopped.clone(),
            ));
        }
        Ok(())
    }

    /// Returns the leader's reconcilers for the datacenter, and the reconcilers that every server runs for itself.
    fn reconcilers(
        &self,
        opened: &OpenedServer,
        context: &Arc<ServerContext>,
        bootstrap_settings: Option<BootstrapSettings>,
    ) -> Vec<Arc<dyn Task>> {
        let OpenedServer { identity, transport, .. } = opened;
        let replica = &context.replica;
        let providers = self.keys.roots().providers().clone();
        let entropy = self.ports.entropy.clone();
        let initialize = Arc::new(InitializeTask { replica: replica.clone(), providers: providers.clone() });

        vec![
            Arc::new(BootstrapTask {
                identity: identity.clone(),
                settings: bootstrap_settings,
                replica: replica.clone(),
                server_ca: self.keys.server_ca(),
                keys: self.keys.tls(),
                entropy: entropy.clone(),
            }),
            AfterInitialSetup::wrap(initialize, context, &self.config.formation),
            Arc::new(SignTask {
                replica: replica.clone(),
                entropy,
                server_ca: self.keys.server_ca(),
                providers: providers.clone(),
                server_certificate_ttl: SERVER_CERTIFICATE_TTL,
            }),
            Arc::new(SealTask { replica: replica.clone(), resealer: self.keys.resealer() }),
            Arc::new(ReviewerTokensTask { replica: replica.clone(), keys: self.keys.method_secrets() }),
            Arc::new(ServiceAccountsTask::new(replica.clone(), context.login.kubernetes.clone())),
            Arc::new(PublishServerCaTask::new(context.clone())),
            Arc::new(RotateTask {
                replica: replica.clone(),
                providers: providers.clone(),
                entropy: self.ports.entropy.clone(),
                presence: context.cluster.presence.clone(),
                polled_refresh_hint: context.settings.polled_refresh_hint,
            }),
            Arc::new(ProviderHealthTask { replica: replica.clone(), providers: providers.clone() }),
            Arc::new(PruneTask { replica: replica.clone(), providers: providers.clone() }),
            Arc::new(CompromiseTask { replica: replica.clone(), server_ca: self.keys.server_ca() }),
            Arc::new(ServerCaTask {
                replica: replica.clone(),
                server_ca: self.keys.server_ca(),
                presence: context.cluster.presence.clone(),
            }),
            Arc::new(ForwardRevocationsTask { channels: context.federation.wan.clone() }),
            Arc::new(ExtendLoginsTask {
                replica: replica.clone(),
                datacenter: identity.datacenter.clone(),
                selectors: Default::default(),
            }),
            Arc::new(MergeIntentionsTask { replica: replica.clone() }),
            Arc::new(NamespacesTask { replica: replica.clone() }),
            Arc::new(MembersTask { replica: replica.clone() }),
            Arc::new(TrustTask { transport: transport.clone() }),
            Arc::new(MemberRecordTask {
                node: identity.node,
                addresses: self.addresses(),
                names: self.config.https.names.clone(),
                renamed_at: Mutex::default(),
                replica: replica.clone(),
                keys: self.keys.tls(),
                transport: transport.clone(),
            }),
            Arc::new(RefreshHintTask {
                node: identity.node,
                refresh_hint: context.settings.polled_refresh_hint,
                replica: replica.clone(),
            }),
            Arc::new(LeaderlessTask {
                replica: replica.clone(),
                search: context.cluster.peer_discovery.clone(),
                since: Mutex::default(),
            }),
            Arc::new(OwnIssuerTask::new(
                identity.node,
                replica.clone(),
                self.keys.issuers(),
                context.issuance.service.clone(),
            )),
        ]
    }

    /// Returns the task that joins this datacenter to the primary. Returns `None` if no federation token is stored,
    /// which is the case once the join has succeeded.
    fn join_primary_task(
        &self,
        context: &ServerContext,
        clock: &TlsClock,
    ) -> Result<Option<Arc<dyn Task>>, StartError> {
        let token =
            self.keys.federation_token().federation_token().map_err(|error| StartError::OwnKeys(error.into()))?;
        let keys = self.keys.federation_token();
        let network = self.ports.network.clone();
        let clock = clock.clone();
        let replica = context.replica.clone();
        Ok(token.map(|_| Arc::new(JoinPrimaryTask { keys, network, clock, replica }) as Arc<dyn Task>))
    }

    /// Adds the external WAN addresses from the federation token to the record of the primary.
    fn with_external_addresses(&self, mut primary: Datacenter) -> Result<Datacenter, StartError> {
        if let Some(text) =
            self.keys.federation_token().federation_token().map_err(|error| StartError::OwnKeys(error.into()))?
        {
            let token = text.parse::<FederationTokenText>().map_err(|error| StartError::OwnKeys(error.into()))?;
            token.add_wan_addresses(&mut primary);
        }
        Ok(primary)
    }

    fn bootstrap_settings(&self, primary: Option<Datacenter>) -> Option<BootstrapSettings> {
        let recovery = match self.config.recovery.as_ref()? {
            Recovery::Recipient(recipient) => Some(recipient.clone()),
            Recovery::Without => None,
        };

        Some(BootstrapSettings {
            addresses: self.addresses(),
            recovery,
            config: self.config.ca,
            server_certificate_ttl: SERVER_CERTIFICATE_TTL,
            primary,
        })
    }
}

/// Starts the long-running tasks that are not reconcilers: replication from the primary, streams to agents and other
/// servers, and the periodic metrics refresh.
pub(super) fn start_streams(
    context: &Arc<ServerContext>,
    (log, channels): (Arc<ReplicaLog>, Arc<WanChannels>),
    senders: TaskSenders,
    is_first_start: bool,
    tasks: &mut ServerTasks,
) {
    let tasks = &mut tasks.all_but_raft;
    let replica = &context.replica;
    let stopped = &context.stopped;

    tasks.spawn(context.clone().catch_up_after_start());
    tasks.spawn(reports::exchange::run(context.clone(), channels.clone()));
    let to_primary = Arc::new(PrimaryWanClient(channels));
    tasks.spawn(replicate_from_primary(replica.clone(), log, to_primary, senders.secondary, stopped.clone()));

    tasks.spawn(shared_messages::publish_shared_messages(context.clone(), senders.shared_messages, stopped.clone()));
    tasks.spawn(acknowledge_bundles(context.clone(), is_first_start));
    tasks.spawn(record_parties(context.clone()));
    tasks.spawn(write_instances(context.clone()));
    tasks.spawn(announce_agents(replica.clone(), context.agent_feed.agents.clone(), stopped.clone()));

    tasks.spawn(peer_health::monitor_peers(context.clone(), stopped.clone()));
    tasks.spawn(context.agent_feed.topics.clone().run(stopped.clone()));
    tasks.spawn(record_flows(context.clone(), stopped.clone()));
    if let Some(audit) = context.audit.clone() {
        tasks.spawn(audit.flush_periodically(replica.clone(), stopped.clone()));
    }
    tasks.spawn(refresh_metrics(context.clone(), stopped.clone()));
    tasks.spawn(carrack_server::leader::pod_signer::run(context.clone()));
    tasks.spawn(carrack_server::pod_watch::run(context.clone()));
}
