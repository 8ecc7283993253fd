//! Bootstraps a datacenter. The first server generates the server CA and its own certificate, and commits both in the
//! first command.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    Command, WatchKey,
    cluster::member::{Addresses, Member, ServerCertificate},
    command::Bootstrap,
    federation::Datacenter,
    id::{FeatureLevel, NodeId, Revision},
    key::Der,
    plan::renew::RECHECK_INTERVAL,
    roots::{
        ca_config::CaConfig,
        root::{NewRoot, Root, RootPhase, RootSet},
    },
    state::Cluster,
    time::Timestamp,
    x509::VerifiedServerCsr,
};
use carrack_base::{data_directory::NodeIdentity, log};
use carrack_integrations::provider::{SealRecipients, builtin::ServerToSign};
use carrack_keys::{serial::random_serial, server_keys::TlsKey};
use carrack_ports::Entropy;
use carrack_raft::{AppliedState, Replica};
use futures::future::{BoxFuture, FutureExt};

use crate::{
    cluster::{member_record::SERVER_KEY_KIND, transport::chain_pem},
    keys::ServerCaKey,
    reconciler::{Step, StepError, Task, TaskScope, propose},
};

/// The node id of the first server in every datacenter. The id is never reused.
pub const FIRST_NODE: NodeId = NodeId(1);

/// The settings that an operator chooses once, when bootstrapping a datacenter.
#[derive(Clone, Debug)]
pub struct BootstrapSettings {
    /// The advertised addresses of the first server.
    pub addresses: Addresses,
    /// The operator's age recipient, to which root keys are also sealed for recovery.
    pub recovery: Option<String>,
    pub config: CaConfig,
    pub server_certificate_ttl: Duration,
    /// The record of the primary datacenter. `Some` only when bootstrapping a secondary.
    pub primary: Option<Datacenter>,
}

/// The task that bootstraps the datacenter unless it is already bootstrapped. Only the first server can be the leader
/// before bootstrap, so no other server ever does this.
pub struct BootstrapTask {
    pub identity: NodeIdentity,
    pub settings: Option<BootstrapSettings>,
    pub replica: Replica,
    pub server_ca: ServerCaKey,
    pub keys: TlsKey,
    pub entropy: Arc<dyn Entropy>,
}

impl Task for BootstrapTask {
    fn name(&self) -> &'static str {
        "bootstrap the datacenter"
    }

    fn scope(&self) -> TaskScope {
        TaskScope::OnLeader
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::Cluster]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            if observed.state.cluster().identity().is_some() {
                return Ok(Step::Idle(RECHECK_INTERVAL));
            }

            let bootstrap = Box::new(self.bootstrap()?);
            let primary = self.settings.as_ref().and_then(|settings| settings.primary.clone());
            let command = match primary.map(Box::new) {
                Some(primary) => Command::BootstrapSecondary { bootstrap, primary },
                None => Command::Bootstrap(bootstrap),
            };

            propose(&self.replica, command).await?;
            log::info!(datacenter = %self.identity.datacenter, "bootstrapped the datacenter");
            Ok(Step::Acted)
        }
        .boxed()
    }
}

impl BootstrapTask {
    /// Generates the server CA and this server's certificate, saves the certificate in the key store, and returns the
    /// bootstrap command. A retry after a crash generates both again, which is safe because nothing was committed.
    fn bootstrap(&self) -> Result<Bootstrap, StepError> {
        let identity = &self.identity;
        let settings = self.settings.as_ref().ok_or(
            "the datacenter was never bootstrapped: start this server with `--recovery-recipient` or \
             `--without-recovery`",
        )?;

        let now = self.replica.cluster_time();
        let slots = vec![(identity.node, self.keys.sealing_recipient()?.to_string())];
        let seal_to = SealRecipients { slots, recovery: settings.recovery.clone() };
        let server_root =
            self.server_ca.generate_server_root(&identity.cluster, &identity.datacenter, now, &seal_to)?;

        let server = FirstServer {
            identity,
            addresses: &settings.addresses,
            supports: self.replica.supported_level(),
            server_ca: &self.server_ca,
            keys: &self.keys,
            entropy: &*self.entropy,
        };
        let cluster = initial_cluster(identity, settings);
        let member = server.member(&cluster, &server_root, now, settings.server_certificate_ttl)?;

        Ok(Bootstrap {
            cluster: identity.cluster,
            datacenter: identity.datacenter.clone(),
            trust_domain: identity.trust_domain.clone(),
            feature_level: self.replica.supported_level(),
            recovery: settings.recovery.clone(),
            member,
            server_root,
            config: settings.config,
        })
    }
}

/// The first server of a new or recovered datacenter.
pub(crate) struct FirstServer<'a> {
    pub identity: &'a NodeIdentity,
    pub addresses: &'a Addresses,
    pub supports: FeatureLevel,
    pub server_ca: &'a ServerCaKey,
    pub keys: &'a TlsKey,
    pub entropy: &'a dyn Entropy,
}

impl FirstServer<'_> {
    /// Signs the server's certificate under `server_root`, saves it in the key store, and returns the server's record.
    pub(crate) fn member(
        &self,
        cluster: &Cluster,
        server_root: &NewRoot,
        now: Timestamp,
        ttl: Duration,
    ) -> Result<Member, StepError> {
        let member = Member {
            node: self.identity.node,
            name: self.identity.name.clone(),
            store: self.identity.store,
            addresses: self.addresses.clone(),
            sealing_recipient: self.keys.sealing_recipient()?.to_string(),
            supports: self.supports,
            certificate: None,
            former_key: None,
            request: None,
            is_leaving: false,
            admitted_at: now,
            created: Revision::default(),
            modified: Revision::default(),
        };

        let root = initial_root(server_root.clone(), now);
        let key = self.keys.pending_server_key(SERVER_KEY_KIND)?;
        let csr = VerifiedServerCsr::for_local_key(&*self.keys.signer(&key)?);
        let public_key = csr.public_key().digest();
        let serial = random_serial(self.entropy);
        let signed =
            self.server_ca.sign_server(&root, &ServerToSign { csr, cluster, member: &member, now, ttl, serial })?;

        let chain = [&server_root.chain[..], std::slice::from_ref(&server_root.certificate)].concat();
        self.keys.activate_server(&chain_pem(&signed.der, &chain))?;

        let not_before = signed.facts.not_before;
        let not_after = signed.facts.not_after;
        let certificate =
            ServerCertificate { certificate: signed.der, public_key, root: root.material.id, not_before, not_after };
        Ok(Member { certificate: Some(certificate), ..member })
    }
}

fn initial_cluster(identity: &NodeIdentity, settings: &BootstrapSettings) -> Cluster {
    Cluster {
        id: identity.cluster,
        datacenter: identity.datacenter.clone(),
        trust_domain: identity.trust_domain.clone(),
        recovery: settings.recovery.clone(),
        feature_level: FeatureLevel::SUPPORTED,
        is_halted: false,
    }
}

/// Builds the record of a new, active root CA, as the bootstrap command will store it.
fn initial_root(material: NewRoot, now: Timestamp) -> Root {
    let created = Revision::default();
    let modified = Revision::default();
    Root { material, phase: RootPhase::Active, activation: 1, cross_cert: None, phase_since: now, created, modified }
}

/// Returns the server CA certificates to send after a server's own certificate. The cross-signed certificates from an
/// old root to the active root come first, because some verifiers use the first issuer that they find.
pub(crate) fn served_ca_chain(roots: &RootSet) -> Vec<Der> {
    let bundle = roots.bundle();
    let active = bundle.iter().filter(|root| root.phase == RootPhase::Active);
    let certificates =
        active.flat_map(|root| &root.material.chain).chain(bundle.iter().map(|root| &root.material.certificate));

    let mut served: Vec<Der> = Vec::new();
    for certificate in certificates {
        if !served.contains(certificate) {
            served.push(certificate.clone());
        }
    }
    served
}

/// Returns the roots that the servers of this datacenter use to authenticate each other. Retired roots are excluded,
/// because a removed server may have their keys.
pub(crate) fn peer_trust_roots(roots: &RootSet) -> Vec<Der> {
    let trusted = roots.bundle().into_iter().filter(|root: &Arc<Root>| root.phase != RootPhase::Retired);
    trusted.map(|root| root.material.certificate.clone()).collect()
}
