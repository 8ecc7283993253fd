//! Limits the intentions that an agent can read. An agent may subscribe to a destination only if it also subscribes to
//! a token that may read that destination's intentions. A compromised host therefore reveals only the intentions of its
//! own services.

use std::collections::{BTreeMap, BTreeSet};

use carrack_authority::{State, acl::AccessorId, id::Digest, intention::Party, spiffe::Name, time::Timestamp};
use carrack_server::agent_feed::topics::{Subscriptions, Topic};

/// The error message for a destination that none of the agent's tokens may read.
pub(super) const NOT_READABLE: &str =
    "none of the ACL tokens in use on this agent has permission to read the intentions of this destination service";

/// The destinations that one stream subscribes to, each with the token that authorizes it.
#[derive(Default)]
pub(super) struct ReadableDestinations {
    destinations: BTreeMap<u32, (Name, AuthorizingToken)>,
    by_reader: BTreeMap<AuthorizingToken, BTreeSet<u32>>,
}

/// Identifies the ACL token that lets an agent read a destination service's intentions, by the number of the agent's
/// subscription to that token. `None` means that token lookups are still pending, and one of those tokens may grant the
/// access.
type AuthorizingToken = Option<u32>;

/// The inputs for checking a token's permissions: the state and the cluster time.
pub(super) struct PermissionCheck<'a> {
    pub(super) state: &'a State,
    pub(super) now: Timestamp,
    /// Whether the stream has token lookups pending at the leader.
    pub(super) is_any_looked_for: bool,
}

impl PermissionCheck<'_> {
    fn may_read(&self, secret: &Digest, destination: &Party) -> bool {
        let token = self.state.access().acl().token_by_secret(secret, self.now);
        token.is_some_and(|token| {
            token.accessor != AccessorId::ANONYMOUS && self.state.authorizer(token).intention_read(destination)
        })
    }

    /// Returns the subscription number of a token that may read the destination `name`. Tries `said` first, which is
    /// the token that the agent named. Older agents name none.
    fn authorizing_token(&self, following: &Subscriptions, said: u32, name: &Name) -> AuthorizingToken {
        let destination = Party::Service(name.clone());
        let said = following.topic(said).map(|topic| (said, topic));
        // Try the newest first: an older agent subscribes to the token just before the destination.
        let mut all = said.into_iter().chain(following.newest_first());
        all.find_map(|(number, topic)| match topic {
            Topic::Token(secret) => self.may_read(secret, &destination).then_some(number),
            _ => None,
        })
    }
}

impl ReadableDestinations {
    /// Registers subscription `number` for the destination if the agent may read it. Returns whether it was registered.
    pub(super) fn try_add(
        &mut self,
        number: u32,
        name: &Name,
        said: u32,
        following: &Subscriptions,
        rights: &PermissionCheck<'_>,
    ) -> bool {
        let by = rights.authorizing_token(following, said, name);
        let may = by.is_some() || rights.is_any_looked_for;
        if may {
            self.destinations.insert(number, (name.clone(), by));
            self.by_reader.entry(by).or_default().insert(number);
        }
        may
    }

    /// Removes the subscription.
    pub(super) fn remove(&mut self, number: u32) {
        let Some((_, by)) = self.destinations.remove(&number) else { return };
        if let Some(read) = self.by_reader.get_mut(&by) {
            read.remove(&number);
            if read.is_empty() {
                self.by_reader.remove(&by);
            }
        }
    }

    /// Checks the destinations again after the permissions of token `changed` have changed, or after a token lookup has
    /// finished (`None`). Removes and returns the subscriptions that no token authorizes any longer.
    pub(super) fn remove_unauthorized(
        &mut self,
        changed: AuthorizingToken,
        following: &Subscriptions,
        rights: &PermissionCheck<'_>,
    ) -> Vec<u32> {
        let mut lost = Vec::new();
        for number in self.by_reader.remove(&changed).unwrap_or_default() {
            let Some((name, _)) = self.destinations.remove(&number) else { continue };
            if !self.try_add(number, &name, changed.unwrap_or_default(), following, rights) {
                lost.push(number);
            }
        }
        lost
    }
}
