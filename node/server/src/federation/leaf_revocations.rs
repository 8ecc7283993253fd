//! Carries leaf revocations between datacenters under the servers' own identities. A secondary forwards the revocations
//! that it has committed, and the primary searches the secondaries' issuance logs for the leaves to revoke.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    State, WatchKey,
    access::acl::AccessorId,
    federation::Datacenter,
    id::{KeyId, Serial},
    issuance::{Grant, IssuanceRecord},
    levels::readers::PeerTooOld,
    plan::waits::{Presence, Waits},
    revocation::{REVOCATIONS_MAX, REVOCATIONS_PER_BATCH_MAX},
    spiffe::{Identity, Name, SpiffeId, SpiffePath},
    text::error_text::counted,
    time::Timestamp,
};
use carrack_base::grpc_client::call_with_timeout;
use carrack_client::ca::RevokedLeaf;
use carrack_federation::WanError;
use carrack_proto::{
    convert::wan::{
        MalformedMessage, key_id_from_wire, revocation_to_wire, serial_from_wire, uuid_from_wire, uuid_to_wire,
    },
    wan::{
        self, FindLeavesRequest, FindLeavesResponse, ForwardRevocationsRequest, WithdrawalProgress,
        find_leaves_request::Subject,
    },
};
use carrack_raft::AppliedState;
use futures::future::{BoxFuture, FutureExt};
use tonic::Status;

use super::wan::WanChannels;
use crate::{
    context::ServerContext,
    reconciler::{PROPOSE_TIMEOUT, Step, StepError, Task, TaskScope},
    service::{compromise::root_removal::GONE_HOLDERS_MAX, issuer_withdrawal},
    status::reports::shorten,
};

/// Maximum number of leaves that one request revokes.
pub const REVOKED_AT_ONCE_MAX: usize = REVOCATIONS_MAX / 10;
/// Maximum number of waits that the primary accepts from a secondary's search.
const WAITS_MAX: usize = 8;
/// Timeout for the search of another datacenter's issuance log.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before revocations are forwarded again, if the primary has not replicated them back.
const RESEND_DELAY: Duration = Duration::from_secs(5);
/// Interval between checks while there is nothing to forward.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The leader task that sends a secondary's revocations to the primary, until the primary has replicated them back.
pub struct ForwardRevocationsTask {
    pub channels: Arc<WanChannels>,
}

impl Task for ForwardRevocationsTask {
    fn name(&self) -> &'static str {
        "forward revocations to the primary"
    }

    fn scope(&self) -> TaskScope {
        TaskScope::OnLeader
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::Revocations]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            let state = &observed.state;
            let batch = state.revocation().unforwarded_revocations().take(REVOCATIONS_PER_BATCH_MAX);
            let revocations = Vec::from_iter(batch.map(|revocation| revocation_to_wire(revocation)));
            let primary = state.cluster().primary().and_then(|name| state.federation().datacenter(name));
            let Some(primary) = primary.filter(|_| !revocations.is_empty()) else {
                return Ok(Step::Idle(CHECK_INTERVAL));
            };

            let forward = async {
                let server = self.channels.connect_primary(primary).await?;
                let mut client = server.wan();
                let request = ForwardRevocationsRequest { revocations };
                let send = |request| async move { client.forward_revocations(request).await };
                let result = call_with_timeout(PROPOSE_TIMEOUT, request, send).await;
                result.map_err(|status| self.channels.handle_failure(&server, &status))
            };
            forward.await.map(|_| Step::Idle(RESEND_DELAY)).map_err(|error| {
                let count = counted(state.revocation().unforwarded_revocations().count() as u64, "certificate");
                format!("other datacenters may still accept {count} that this datacenter has revoked: {error}").into()
            })
        }
        .boxed()
    }
}

/// The owner of the leaves that an operator revokes.
#[derive(Clone, Debug)]
pub enum LeafOwner {
    Identity(SpiffeId),
    Token(AccessorId),
    /// Selects only the leaves that programs may still present.
    DrainedIssuer(KeyId),
}

/// Selects the unexpired leaves of an identity, a token or an issuer.
#[derive(Clone, Debug)]
pub struct LeafSelector {
    pub owner: LeafOwner,
    /// If set, only leaves in this namespace match. A leaf that is not for a service belongs to `default`.
    pub namespace: Option<Name>,
}

/// An unexpired leaf in the issuance log of some datacenter.
#[derive(Clone, Debug)]
pub struct FoundLeaf {
    pub serial: Serial,
    pub identity: String,
    pub not_after: Timestamp,
}

impl From<FoundLeaf> for RevokedLeaf {
    fn from(leaf: FoundLeaf) -> Self {
        Self { serial_number: leaf.serial.to_string(), identity: leaf.identity, not_after: leaf.not_after.to_string() }
    }
}

/// The reason why another datacenter's issuance log was not searched.
#[derive(Debug, thiserror::Error)]
pub enum LeafSearchError {
    #[error(transparent)]
    Wan(WanError),
    #[error(transparent)]
    Malformed(MalformedMessage),
}

impl LeafSelector {
    /// Searches this datacenter's issuance log, and returns the oldest leaf first. A truncated result omits revoked
    /// leaves first, so that a repeated request makes progress.
    pub fn search(&self, state: &State, now: Timestamp) -> Vec<FoundLeaf> {
        let log = state.issuance().log();
        let presence = Presence::default();
        let identity;
        let mut records: Vec<&IssuanceRecord> = match &self.owner {
            LeafOwner::Identity(id) => {
                identity = Arc::new(Identity::Spiffe(id.clone()));
                log.for_identity(&identity).collect()
            }
            LeafOwner::Token(accessor) => log.for_grant(&Grant::Token(*accessor)).collect(),
            LeafOwner::DrainedIssuer(id) => {
                Waits::new(state, now, &presence).presented_leaves(*id).take(REVOKED_AT_ONCE_MAX).collect()
            }
        };
        records.retain(|record| record.issuance.not_after >= now && self.is_in_namespace(&record.issuance.identity));

        records.sort_by_cached_key(|record| {
            state.revocation().revoked_leaves().find_by_serial(&record.issuance.serial).is_some()
        });
        records.truncate(REVOKED_AT_ONCE_MAX);
        records.sort_by_key(|record| record.sequence);

        let leaves = records.into_iter().map(|record| &record.issuance);
        leaves
            .map(|leaf| FoundLeaf {
                serial: leaf.serial,
                identity: leaf.identity.to_string(),
                not_after: leaf.not_after,
            })
            .collect()
    }

    fn is_in_namespace(&self, identity: &Identity) -> bool {
        self.namespace.as_ref().is_none_or(|namespace| match identity {
            Identity::Spiffe(SpiffeId { path: SpiffePath::Service { service, .. }, .. }) => {
                service.namespace() == namespace.as_str()
            }
            Identity::Spiffe(_) | Identity::LinkerdDns(_) => namespace.is_default(),
        })
    }

    /// Searches a secondary's issuance log. The progress is empty unless the owner is a drained issuer.
    pub async fn search_in(
        &self,
        channels: &WanChannels,
        other: &Datacenter,
    ) -> Result<(Vec<FoundLeaf>, WithdrawalProgress), LeafSearchError> {
        let subject = match &self.owner {
            LeafOwner::Identity(id) => Subject::SpiffeId(id.to_string()),
            LeafOwner::Token(accessor) => Subject::Accessor(uuid_to_wire(accessor.0)),
            LeafOwner::DrainedIssuer(id) => Subject::DrainedIssuer(id.0.to_vec().into()),
        };
        let namespace = self.namespace.as_ref().map(Name::to_string).unwrap_or_default();

        let server = channels.connect_any(other).await.map_err(LeafSearchError::Wan)?;
        let mut client = server.wan();
        let request = FindLeavesRequest { subject: Some(subject), namespace, reads_withdrawal: true };
        let response =
            call_with_timeout(SEARCH_TIMEOUT, request, |request| async move { client.find_leaves(request).await });
        let response =
            response.await.map_err(|status| LeafSearchError::Wan(channels.handle_failure(&server, &status)))?;

        let from_wire = |leaf: wan::FoundLeaf| {
            let serial = serial_from_wire(&leaf.serial).map_err(LeafSearchError::Malformed)?;
            Ok(FoundLeaf { serial, identity: leaf.identity, not_after: Timestamp(leaf.not_after_ms) })
        };
        let leaves = response.leaves.into_iter().take(REVOKED_AT_ONCE_MAX).map(from_wire).collect::<Result<_, _>>()?;

        Ok((leaves, bounded(&response.withdrawal.unwrap_or_default())))
    }
}

fn bounded(progress: &WithdrawalProgress) -> WithdrawalProgress {
    let limit = |texts: &[String], count| texts.iter().take(count).map(|text| shorten(text)).collect();

    WithdrawalProgress {
        unknown_reason: progress.unknown_reason.as_deref().map(shorten),
        waits: limit(&progress.waits, WAITS_MAX),
        gone_holders: limit(&progress.gone_holders, GONE_HOLDERS_MAX),
    }
}

fn selector_from_wire(request: FindLeavesRequest) -> Result<LeafSelector, MalformedMessage> {
    let malformed = |what, reason: &dyn ToString| MalformedMessage { what, reason: reason.to_string() };
    let owner = match request.subject.ok_or_else(|| malformed("subject", &"the field is missing"))? {
        Subject::SpiffeId(id) => LeafOwner::Identity(id.parse().map_err(|error| malformed("SPIFFE ID", &error))?),
        Subject::Accessor(id) => LeafOwner::Token(AccessorId(uuid_from_wire("accessor ID", &id)?)),
        Subject::DrainedIssuer(id) => LeafOwner::DrainedIssuer(key_id_from_wire("issuer", &id)?),
    };

    let namespace = Some(request.namespace).filter(|name| !name.is_empty()).map(|name| Name::parse_namespace(&name));
    let namespace = namespace.transpose().map_err(|error| malformed("namespace", &error))?;

    Ok(LeafSelector { owner, namespace })
}

/// Responds to the primary's search of this datacenter's issuance log.
pub fn find_leaves(
    context: &ServerContext,
    state: &State,
    request: FindLeavesRequest,
) -> Result<FindLeavesResponse, Status> {
    // A primary that ignores the progress would take a response without leaves as permission to withdraw an issuer.
    if !request.reads_withdrawal
        && let Some(primary) = state.cluster().primary()
    {
        return Err(Status::failed_precondition(PeerTooOld::primary(primary).to_string()));
    }

    let selector = selector_from_wire(request).map_err(|error| Status::invalid_argument(error.to_string()))?;

    let withdrawal = match selector.owner {
        LeafOwner::DrainedIssuer(id) => Some(issuer_withdrawal::local_progress(context, state, id)),
        LeafOwner::Identity(_) | LeafOwner::Token(_) => None,
    };

    let to_wire = |leaf: FoundLeaf| wan::FoundLeaf {
        serial: leaf.serial.0.to_vec().into(),
        identity: leaf.identity,
        not_after_ms: leaf.not_after.0,
    };
    let leaves = selector.search(state, context.now()).into_iter().map(to_wire).collect();

    Ok(FindLeavesResponse { leaves, withdrawal })
}
