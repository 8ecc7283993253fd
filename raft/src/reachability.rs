//! Which voters answer this server: any server can ask them, whoever leads.

use std::collections::BTreeSet;

use carrack_authority::id::NodeId;
use futures::future::join_all;

use crate::replica::Replica;

impl Replica {
    /// The voters that answer this server now, itself among them. Takes as long as an election where one is silent.
    pub async fn answering(&self) -> BTreeSet<NodeId> {
        let membership = self.subscribe().borrow().membership.clone();
        let asked = membership.voters.iter().map(|voter| {
            let address = membership.addresses.get(voter).cloned().unwrap_or_default();
            async move {
                let answers = *voter == self.node() || self.core.links.read_clock(voter.0, &address).await.is_ok();
                answers.then_some(*voter)
            }
        });
        join_all(asked).await.into_iter().flatten().collect()
    }
}
