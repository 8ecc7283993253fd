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
        let (refusal, lack) =
            (self.exclusion_reason().unwrap_or_default(), self.disk_shortages.for_node(self.me).unwrap_or_default());
        Introduction { servers, refusal, digests, lack }
    }

    /// Processes an announcement from another server.
    pub(crate) async fn receive_announcement(
        &self,
        from: NodeId,
        told: Introduction,
    ) -> Result<(), IncarnationsFileError> {
        let known = |told: wire::KnownStart| {
            (
                told.node,
                KnownIncarnation { start: Incarnation { number: told.number, id: told.id }, durable_index: told.has },
            )
        };
        let servers: BTreeMap<u64, KnownIncarnation> = told.servers.into_iter().take(SERVERS_MAX).map(known).collect();
        if let Some(known) = servers.get(&self.me.0) {
            self.check_record_of_self(from, *known).await?;
        }
        self.record_peer_exclusion(from, told.refusal);
        self.disk_shortages.record(from, told.lack);
        let digests = told.digests.into_iter();
        let digests = digests.filter_map(|told| Some((told.index, Digest(told.digest.as_ref().try_into().ok()?))));
        self.digests.record_peer_digests(from, digests);
        // Merging is safe even if the sender runs from a stale copy: its records of other servers are outdated but not
        // wrong.
        self.merge_known(&servers).await
    }
}

/// Sends announcements until the replica stops.
pub(crate) async fn run_announcements(
    starts: Arc<IncarnationTracker>,
    links: Arc<PeerChannels>,
    mut leadership: watch::Receiver<Leadership>,
    every: Duration,
) {
    loop {
        let (members, voters) = {
            let leadership = leadership.borrow_and_update();
            (leadership.membership.addresses.clone(), leadership.membership.voters.clone())
        };
        let others = members.iter().filter(|(node, _)| **node != starts.me);
        let told = others.map(|(node, address)| announce_to(&starts, &links, *node, address));
        let is_everybody_told = join_all(told).await.into_iter().all(|is_told| is_told);
        starts.check_state_digests(&voters).await;
        // The membership is empty until openraft publishes its first metrics. Keep all records until then.
        let kept = starts.retain_members(|node| members.is_empty() || members.contains_key(&NodeId(node))).await;
        if let Err(error) = kept {
            tracing::warn!(%error, "cannot persist the incarnations (start counters) of the other servers");
        }
        let again = Instant::now() + if is_everybody_told { every } else { every / RETRY_INTERVAL_DIVISOR };
        let others_are_there = leadership.wait_for(|now| now.membership.addresses != members);
        let is_end = tokio::select! {
            biased;
            changed = timeout_at(again, others_are_there) => changed.is_ok_and(|changed| changed.is_err()),
            () = starts.is_new.notified() => false,
        };
        if is_end {
            return;
        }
    }
}

/// Exchanges announcements with one server. Returns `false` if the exchange should be retried soon.
async fn announce_to(starts: &IncarnationTracker, links: &Arc<PeerChannels>, node: NodeId, address: &str) -> bool {
    let answer = match links.exchange_announcements(node.0, address, starts.announcement()).await {
        Ok(answer) => answer,
        Err(status) => {
            if let Some(known) = known_incarnation_from_status(&status)
                && let Err(error) = starts.check_record_of_self(node, known).await
            {
                tracing::warn!(%error, "cannot persist a peer's report about this server's incarnation (start \
                    counter)");
            }
            tracing::debug!(%node, status = %carrack_ports::error_chain::describe(&status), "cannot announce this server's incarnation (start counter) to a peer");
            // Releases at feature level 1 do not implement this RPC, so do not retry early.
            return status.code() == tonic::Code::Unimplemented;
        }
    };
    let taken = match starts.receive_announcement(node, answer).await {
        Ok(()) => starts.mark_announced().await,
        Err(error) => Err(error),
    };
    taken
        .inspect_err(|error| {
            tracing::warn!(%error, "cannot persist the server incarnations (start counters) that a \
        peer announced")
        })
        .is_ok()
}
