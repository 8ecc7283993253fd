//! The disk of a server that was removed from the primary turns out to be in other hands.

use carrack_authority::{id::NodeId, levels::COMPROMISE};
use serde_json::json;
use tokio::time::Instant;

use super::{IS_REFUSED, Operator};
use crate::{client::Answer, faults::Target, world::PRIMARY};

impl Operator {
    /// Revokes the server that was removed last; where there is none, he removes one first.
    pub(super) async fn revoke_server(&mut self, deadline: Instant) -> Result<(), String> {
        if self.removed_last()?.is_none() {
            if self.shared.members(PRIMARY).len() < 4 {
                self.add_server(PRIMARY, deadline).await?;
            }
            self.remove_server(PRIMARY, Target::Any(1), deadline).await?;
        }
        let node = self.removed_last()?.ok_or("no server knows of a removal")?;
        let (path, body) = ("/v1/carrack/ca/server-revocation", json!({"NodeID": node.0, "Reason": "stolen"}));
        let is_decided = |answer: &Answer| answer.is_success() || IS_REFUSED.contains(&answer.status);
        let answer = self.until_answered(PRIMARY, deadline, "PUT", path, Some(body), is_decided).await?;
        if answer.is_success() { Ok(()) } else { Err(answer.text()) }
    }

    fn removed_last(&self) -> Result<Option<NodeId>, String> {
        let states = self.shared.servers_of(PRIMARY).filter_map(|server| Some(server.context()?.replica.state()));
        let newest = states.max_by_key(|applied| applied.state.index()).ok_or("no server runs")?;
        if !newest.state.supports(COMPROMISE) {
            return Err("the leader would not go on by itself at this feature level".into());
        }
        Ok(newest.state.removed_members().map(|removed| removed.node).max())
    }
}
