//! Tells every other server of this start, and of the starts of third ones: at once, when somebody is new, and each minute. Whoever comes
//! back hears so of what happened while it was off.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use carrack_authority::id::{Digest, NodeId};
use carrack_proto::{
    raft::{self as wire, Introduction},
    stored::v1::{KnownStart, ServerStart},
};
use futures::future::join_all;
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

use super::{Starts, StartsError};
use crate::{
    network::{Links, known_of},
    status::Leadership,
};

/// After which part of the usual time whoever did not answer is tried again.
const AGAIN_PART: u32 = 12;
/// More servers than a datacenter ever has at once.
const SERVERS_MAX: usize = 64;

impl Starts {
    /// What this server tells the others.
    pub(crate) fn introduction(&self) -> Introduction {
        let known = |(node, known): (u64, KnownStart)| wire::KnownStart {
            node,
            number: known.start.number,
            id: known.start.id,
            has: known.has,
        };
        let servers = self.all_known().into_iter().map(known).collect();
        let digest = |(index, digest): (u64, Digest)| wire::StateDigest { index, digest: digest.0.to_vec().into() };
        let digests = self.digests.own().into_iter().map(digest).collect();
        let (refusal, lack) = (self.refusal().unwrap_or_default(), self.room.of(self.me).unwrap_or_default());
        Introduction { servers, refusal, digests, lack }
    }

    /// Takes over what another server tells.
    pub(crate) async fn introduced(&self, from: NodeId, told: Introduction) -> Result<(), StartsError> {
        let known = |told: wire::KnownStart| {
            (told.node, KnownStart { start: ServerStart { number: told.number, id: told.id }, has: told.has })
        };
        let servers: BTreeMap<u64, KnownStart> = told.servers.into_iter().take(SERVERS_MAX).map(known).collect();
        if let Some(known) = servers.get(&self.me.0) {
            self.hear(from, *known).await?;
        }
        self.hear_refusal(from, told.refusal);
        self.room.hear(from, told.lack);
        let digests = told.digests.into_iter();
        let digests = digests.filter_map(|told| Some((told.index, Digest(told.digest.as_ref().try_into().ok()?))));
        self.digests.hear(from, digests);
        // What a copy knows of third ones is old, and not wrong.
        self.learn(&servers).await
    }
}

/// Runs as long as the replica does.
pub(crate) async fn introduce(
    starts: Arc<Starts>,
    links: Arc<Links>,
    mut leadership: watch::Receiver<Leadership>,
    every: Duration,
) {
    loop {
        let (members, voters) = {
            let leadership = leadership.borrow_and_update();
            (leadership.membership.addresses.clone(), leadership.membership.voters.clone())
        };
        let others = members.iter().filter(|(node, _)| **node != starts.me);
        let told = others.map(|(node, address)| tell(&starts, &links, *node, address));
        let is_everybody_told = join_all(told).await.into_iter().all(|is_told| is_told);
        starts.judge(&voters).await;
        // Until openraft has published its first metrics, nobody is known to be a member, and nobody is known to be none.
        let kept = starts.keep(|node| members.is_empty() || members.contains_key(&NodeId(node))).await;
        if let Err(error) = kept {
            tracing::warn!(%error, "what is known of the other servers is not written down");
        }
        let again = Instant::now() + if is_everybody_told { every } else { every / AGAIN_PART };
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

/// Whether a server has answered.
async fn tell(starts: &Starts, links: &Arc<Links>, node: NodeId, address: &str) -> bool {
    let answer = match links.introduce(node.0, address, starts.introduction()).await {
        Ok(answer) => answer,
        Err(status) => {
            if let Some(known) = known_of(&status)
                && let Err(error) = starts.hear(node, known).await
            {
                tracing::warn!(%error, "what a server knows of this start is not written down");
            }
            tracing::debug!(%node, status = %crate::error_chain::describe(&status), "a server was not told of this start");
            // A release of the first feature level does not know the question.
            return status.code() == tonic::Code::Unimplemented;
        }
    };
    let taken = match starts.introduced(node, answer).await {
        Ok(()) => starts.is_told().await,
        Err(error) => Err(error),
    };
    taken.inspect_err(|error| tracing::warn!(%error, "what a server tells is not written down")).is_ok()
}
