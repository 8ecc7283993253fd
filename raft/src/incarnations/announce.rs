//! Announces this server's incarnation, and the incarnations it has recorded, to every other server. It does so at
//! startup, when something changes, and once a minute. A server that was down thereby learns what it missed.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use carrack_authority::id::{Digest, NodeId};
use carrack_proto::{
    raft::{self as wire, Introduction},
    stored::v1::{Incarnation, KnownIncarnation},
};
use futures::future::join_all;
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

use super::{IncarnationTracker, IncarnationsFileError};
use crate::{
    network::{PeerChannels, known_incarnation_from_status},
    status::Leadership,
};

/// Shortens the interval between incarnation announcements. If a server did not respond, the regular interval is
/// divided by this number.
const RETRY_INTERVAL_DIVISOR: u32 = 12;
/// Maximum number of incarnations accepted from one announcement. It exceeds the size of any real datacenter.
const SERVERS_MAX: usize = 64;

impl IncarnationTracker {
    /// Builds this server's announcement: known incarnations, exclusion reason, state digests and disk space shortage.
    pub(crate) fn announcement(&self) -> Introduction {
        let known = |(node, known): (u64, KnownIncarnation)| wire::KnownStart {
            node,
            number: known.start.number,
            id: known.start.id,
            has: known.durable_index,
        };
        let servers = self.all_known().into_iter().map(known).collect();

        let digest = |(index, digest): (u64, Digest)| wire::StateDigest { index, digest: digest.0.to_vec().into() };
        let digests = self.digests.local_digests().into_iter().map(digest).collect();

        let refusal = self.exclusion_reason().unwrap_or_default();
        let lack = self.disk_shortages.for_node(self.me).unwrap_or_default();
        Introduction { servers, refusal, digests, lack }
    }

    /// Processes an announcement from another server.
    pub(crate) async fn receive_announcement(
        &self,
        from: NodeId,
        announcement: Introduction,
    ) -> Result<(), IncarnationsFileError> {
        let known = |announcement: wire::KnownStart| {
            (
                announcement.node,
                KnownIncarnation {
                    start: Incarnation { number: announcement.number, id: announcement.id },
                    durable_index: announcement.has,
                },
            )
        };
        let servers: BTreeMap<u64, KnownIncarnation> =
            announcement.servers.into_iter().take(SERVERS_MAX).map(known).collect();
        if let Some(known) = servers.get(&self.me.0) {
            self.check_record_of_self(from, *known).await?;
        }

        self.record_peer_exclusion(from, announcement.refusal);
        self.disk_shortages.record(from, announcement.lack);
        let digests = announcement.digests.into_iter();
        let digests = digests.filter_map(|entry| Some((entry.index, Digest(entry.digest.as_ref().try_into().ok()?))));
        self.digests.record_peer_digests(from, digests);

        // Merging is safe even if the sender runs from a stale copy: its records of other servers are outdated but not
        // wrong.
        self.merge_known(&servers).await
    }
}

/// Sends announcements until the replica stops.
pub(crate) async fn run_announcements(
    tracker: Arc<IncarnationTracker>,
    channels: Arc<PeerChannels>,
    mut leadership: watch::Receiver<Leadership>,
    interval: Duration,
) {
    loop {
        let (members, voters) = {
            let leadership = leadership.borrow_and_update();
            (leadership.membership.addresses.clone(), leadership.membership.voters.clone())
        };

        let others = members.iter().filter(|(node, _)| **node != tracker.me);
        let exchanges = others.map(|(node, address)| announce_to(&tracker, &channels, *node, address));
        let all_succeeded = join_all(exchanges).await.into_iter().all(|succeeded| succeeded);
        tracker.check_state_digests(&voters).await;

        // The membership is empty until openraft publishes its first metrics. Keep all records until then.
        let persisted = tracker.retain_members(|node| members.is_empty() || members.contains_key(&NodeId(node))).await;
        if let Err(error) = persisted {
            tracing::warn!(%error, "cannot persist the incarnations (start counters) of the other servers");
        }

        let next_round_at = Instant::now() + if all_succeeded { interval } else { interval / RETRY_INTERVAL_DIVISOR };
        let membership_changed = leadership.wait_for(|current| current.membership.addresses != members);
        let has_stopped = tokio::select! {
            biased;
            changed = timeout_at(next_round_at, membership_changed) => changed.is_ok_and(|changed| changed.is_err()),
            () = tracker.announcement_due.notified() => false,
        };
        if has_stopped {
            return;
        }
    }
}

/// Exchanges announcements with one server. Returns `false` if the exchange should be retried soon.
async fn announce_to(tracker: &IncarnationTracker, channels: &Arc<PeerChannels>, node: NodeId, address: &str) -> bool {
    let response = match channels.exchange_announcements(node.0, address, tracker.announcement()).await {
        Ok(response) => response,
        Err(status) => {
            if let Some(known) = known_incarnation_from_status(&status)
                && let Err(error) = tracker.check_record_of_self(node, known).await
            {
                tracing::warn!(%error, "cannot persist a peer's report about this server's incarnation (start \
                    counter)");
            }
            tracing::debug!(%node, status = %carrack_ports::error_chain::describe(&status), "cannot announce this server's incarnation (start counter) to a peer");
            return false;
        }
    };

    let persisted = match tracker.receive_announcement(node, response).await {
        Ok(()) => tracker.mark_announced().await,
        Err(error) => Err(error),
    };
    persisted
        .inspect_err(|error| {
            tracing::warn!(%error, "cannot persist the server incarnations (start counters) that a \
        peer announced")
        })
        .is_ok()
}
