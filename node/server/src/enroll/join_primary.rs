//! Joins a new datacenter to the primary. The datacenter trusts only the pinned server CA, fetches the primary's
//! identity before it bootstraps, and requests admission once it has its own server CA. Every step is idempotent.

use std::{sync::Arc, time::Duration};

use carrack_agent::enroll::first_contact::{FirstContact, FirstContactError};
use carrack_authority::{
    WatchKey,
    federation::{Datacenter, DatacenterInfo},
    id::{FeatureLevel, Revision},
    key::Der,
    plan::renew::RECHECK_INTERVAL,
    recovery::command::RecoveryCommand,
    roots::root::Ca,
    spiffe::{Name, TrustDomain},
};
use carrack_base::{grpc_client::call_with_timeout, log, network::Network, tls::clock::TlsClock};
use carrack_federation::takeover::reattachment::Welcome;
use carrack_keys::server_keys::FederationTokenStore;
use carrack_proto::{
    convert::wan::{der_to_wire, uuid_from_wire, uuid_to_wire},
    server::{JoinFederationRequest, WelcomeRequest, WelcomeResponse, federation_client::FederationClient},
};
use carrack_raft::{AppliedState, Replica};
use futures::future::{BoxFuture, FutureExt};
use uuid::Uuid;

use super::federation_token::FederationTokenText;
use crate::reconciler::{Step, StepError, Task, TaskScope, propose};

/// Timeout of a request to one server of the primary.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// The name of [`JoinPrimaryTask`] in logs and in `carrack status`.
pub const JOIN_PRIMARY: &str = "join the primary datacenter";

/// The reason why this datacenter could not join the primary.
#[derive(Debug, thiserror::Error)]
pub enum JoinPrimaryError {
    /// The token was created for a different datacenter.
    #[error(
        "the federation token is for datacenter `{token}`, but this datacenter is `{datacenter}`: set datacenter to \
         match the token, or create another token"
    )]
    OtherDatacenter {
        /// The datacenter in the token.
        token: Name,
        /// The configured datacenter.
        datacenter: Name,
    },
    /// The configured trust domain differs from the primary's.
    #[error(
        "the primary's trust domain is `{primary}`, but the configuration sets `{configured}`: remove trust_domain, \
         because all datacenters share one trust domain and it cannot change"
    )]
    OtherTrustDomain { primary: TrustDomain, configured: TrustDomain },
    /// This server's WAN listener is disabled.
    #[error(
        "listen.wan is off, but the servers of a secondary need the WAN port to connect to the primary and to \
         accept its connections"
    )]
    NoWan,
    /// A server of the primary rejected the request.
    #[error("server {address} of the primary rejected the request: {reason}")]
    Refused { address: String, reason: String },
    /// None of the servers listed in the token was reachable.
    #[error(
        "cannot reach any server listed in the federation token ({tried}); check that the primary is running and \
         that its gRPC port is reachable from here, then repeat the same command; if the primary is behind NAT, add \
         `--server-address` with its external address"
    )]
    Unreachable {
        /// Each address with its error.
        tried: String,
    },
    /// A server was reachable, and its certificate was rejected.
    #[error("no server of the primary could be verified: {tried}")]
    Untrusted {
        /// Each address with its error.
        tried: String,
    },
    /// A server of the primary sent an invalid response.
    #[error("the response from server {address} of the primary has an invalid {what}")]
    InvalidResponse {
        address: String,
        /// The invalid field.
        what: &'static str,
    },
}

impl From<FirstContactError> for JoinPrimaryError {
    fn from(error: FirstContactError) -> Self {
        match error {
            FirstContactError::Refused { address, reason } => Self::Refused { address, reason },
            FirstContactError::Unreachable { tried } => Self::Unreachable { tried },
            FirstContactError::Untrusted { tried } => Self::Untrusted { tried },
        }
    }
}

/// A client for the primary, for use while the federation token is the only trust between the two datacenters.
pub struct PrimaryContact {
    pub token: FederationTokenText,
    pub network: Arc<dyn Network>,
    pub clock: TlsClock,
}

impl PrimaryContact {
    /// Fetches the primary's identity, server CA and WAN addresses. This does not consume the token.
    pub async fn fetch_primary(&self) -> Result<Datacenter, JoinPrimaryError> {
        self.fetch_welcome().await.map(|welcome| welcome.primary)
    }

    /// Like [`Self::fetch_primary`]. If that primary was promoted, also returns the clusters that it replaced.
    pub(super) async fn fetch_welcome(&self) -> Result<Welcome, JoinPrimaryError> {
        let request = WelcomeRequest {
            secret: self.token.secret.to_vec().into(),
            datacenter: self.token.datacenter.to_string(),
            feature_level: FeatureLevel::SUPPORTED.0,
        };

        let servers = self.servers();
        let welcomed = servers.try_servers(|channel| {
            let mut client = FederationClient::new(channel);
            call_with_timeout(RESPONSE_TIMEOUT, request.clone(), |request| async move { client.welcome(request).await })
        });
        let (address, response) = welcomed.await?;

        let replaced = Uuid::from_slice(&response.former_primary_cluster_id).ok();
        let superseded = response.superseded_cluster_ids.iter().filter_map(|id| Uuid::from_slice(id).ok());
        let superseded = superseded.chain(replaced).collect();
        Ok(Welcome { primary: self.primary(&address, response)?, replaced, superseded })
    }

    /// Requests that the primary admit this datacenter.
    pub(super) async fn join(
        &self,
        facts: &DatacenterInfo,
        level: FeatureLevel,
        is_reattachment: bool,
    ) -> Result<(), JoinPrimaryError> {
        let request = JoinFederationRequest {
            secret: self.token.secret.to_vec().into(),
            datacenter: facts.name.to_string(),
            cluster_id: uuid_to_wire(facts.cluster),
            server_roots: facts.server_roots.iter().map(der_to_wire).collect(),
            wan_addresses: facts.wan_addresses.clone(),
            is_reattachment,
            feature_level: level.0,
        };

        let servers = self.servers();
        let joined = servers.try_servers(|channel| {
            let mut client = FederationClient::new(channel);
            call_with_timeout(RESPONSE_TIMEOUT, request.clone(), |request| async move { client.join(request).await })
        });
        joined.await?;
        Ok(())
    }

    fn servers(&self) -> FirstContact<'_> {
        let PrimaryContact { token, network, clock } = self;
        FirstContact { addresses: &token.addresses, pin: token.pin, network, clock }
    }

    fn primary(&self, address: &str, response: WelcomeResponse) -> Result<Datacenter, JoinPrimaryError> {
        let invalid = |what| JoinPrimaryError::InvalidResponse { address: address.to_owned(), what };
        let name = Name::parse("datacenter", &response.primary).map_err(|_| invalid("datacenter"))?;
        if name != self.token.primary {
            return Err(invalid("datacenter"));
        }

        let trust_domain: TrustDomain = response.trust_domain.parse().map_err(|_| invalid("trust domain"))?;
        if trust_domain != self.token.trust_domain {
            return Err(invalid("trust domain"));
        }

        let server_roots: Vec<Der> = response.server_roots.iter().map(|der| Der::from(der.as_ref())).collect();
        // The root pinned in the token already authenticated the responding server. That root may be retired, so it
        // need not be among the roots in the response.
        if server_roots.is_empty() {
            return Err(invalid("server CA: the bundle contains no root certificate"));
        }

        Ok(Datacenter {
            name,
            cluster: uuid_from_wire("cluster", &response.cluster_id).map_err(|_| invalid("cluster id"))?,
            server_roots,
            wan_addresses: response.wan_addresses,
            is_primary: true,
            joined_at: self.clock.now(),
            created: Revision::default(),
            modified: Revision::default(),
        })
    }
}

/// The task that joins this datacenter to the primary after bootstrap. The first server keeps the federation token
/// until the join succeeds.
pub struct JoinPrimaryTask {
    pub keys: FederationTokenStore,
    pub network: Arc<dyn Network>,
    pub clock: TlsClock,
    pub replica: Replica,
}

impl JoinPrimaryTask {
    /// Deletes the stored token. A copy may stay in the configuration, so the datacenter records that it is spent.
    async fn forget(&self, token: &FederationTokenText) -> Result<(), StepError> {
        propose(&self.replica, RecoveryCommand::SpendToken(token.digest()).into()).await?;
        Ok(self.keys.delete_federation_token()?)
    }
}

impl Task for JoinPrimaryTask {
    fn name(&self) -> &'static str {
        JOIN_PRIMARY
    }

    fn scope(&self) -> TaskScope {
        TaskScope::Everywhere
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::Cluster, WatchKey::Members, WatchKey::Roots(Ca::Server), WatchKey::Replication]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            let Some(text) = self.keys.federation_token()? else { return Ok(Step::Idle(RECHECK_INTERVAL)) };
            let Some(own) = observed.state.own_datacenter() else { return Ok(Step::Idle(RECHECK_INTERVAL)) };

            let token = text.parse::<FederationTokenText>()?;
            if !observed.state.is_joining_primary() {
                // Either the response to the join was lost, or the datacenter has joined with another token.
                self.forget(&token).await?;
                return Ok(Step::Acted);
            }

            let contact = PrimaryContact { token, network: self.network.clone(), clock: self.clock.clone() };
            contact.join(&own.into(), observed.state.cluster().feature_level(), false).await?;

            self.forget(&contact.token).await?;
            log::info!(primary = %contact.token.primary, "this datacenter has joined the primary");
            Ok(Step::Acted)
        }
        .boxed()
    }
}
