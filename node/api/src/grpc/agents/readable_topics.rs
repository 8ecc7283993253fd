//! Limits the intentions and endpoints that an agent can read. An agent may subscribe to them only if it also subscribes
//! to a token that may read them. A compromised host therefore reveals only the data that its own services may read.

use std::collections::{BTreeMap, BTreeSet};

use carrack_authority::{
    State,
    access::{
        acl::{AccessorId, Authorizer},
        intention::Party,
    },
    catalog::{EndpointSelector, GATEWAY_SERVICE, may_discover},
    id::Digest,
    spiffe::Name,
    time::Timestamp,
};
use carrack_proto::agent::follow_response::Update;
use carrack_server::agent_feed::topics::{Subscriptions, Topic};

/// The error message for a destination that none of the agent's tokens may read.
const NOT_READABLE: &str =
    "none of the ACL tokens in use on this agent has permission to read the intentions of this destination service";

/// The data of one service that only some tokens may read.
#[derive(Clone)]
pub(super) enum ProtectedTopic {
    Intentions(Name),
    Endpoints(EndpointSelector),
}

impl ProtectedTopic {
    fn is_readable_by(&self, authorizer: &Authorizer) -> bool {
        match self {
            Self::Intentions(destination) => authorizer.intention_read(&Party::Service(destination.clone())),
            Self::Endpoints(selector) => may_discover(authorizer, &selector.service),
        }
    }

    fn is_gateways(&self) -> bool {
        matches!(self, Self::Endpoints(selector) if selector.service.as_str() == GATEWAY_SERVICE)
    }

    /// Returns the response to an agent that has no token with permission to read the topic.
    pub(super) fn refusal(&self) -> Update {
        match self {
            Self::Intentions(_) => Update::Unavailable(NOT_READABLE.into()),
            Self::Endpoints(EndpointSelector { service, .. }) => Update::Unavailable(format!(
                "none of the ACL tokens in use on this agent may discover `{service}`; add a policy with service:read \
                 on that service"
            )),
        }
    }
}

/// The protected topics that one stream subscribes to, each with the token that authorizes it.
#[derive(Default)]
pub(super) struct ReadableTopics {
    topics: BTreeMap<u32, (ProtectedTopic, AuthorizingToken)>,
    by_token: BTreeMap<AuthorizingToken, BTreeSet<u32>>,
    /// The number of the latest subscription to the gateways, which the agent may have cancelled.
    gateways: Option<u32>,
}

/// Identifies the ACL token that lets an agent read a topic, by the number of the agent's subscription to that token.
type AuthorizingToken = u32;

/// The inputs for checking a token's permissions: the state and the cluster time.
pub(super) struct PermissionCheck<'a> {
    pub(super) state: &'a State,
    pub(super) now: Timestamp,
}

impl PermissionCheck<'_> {
    fn may_read(&self, secret: &Digest, protected: &ProtectedTopic) -> bool {
        let token = self.state.access().acl().token_by_secret(secret, self.now);
        token.is_some_and(|token| {
            token.accessor != AccessorId::ANONYMOUS && protected.is_readable_by(&self.state.authorizer(token))
        })
    }

    /// Returns the subscription number of a token that may read the protected topic. Tries `hint` first, which is
    /// the token that the agent named. Any other token of the agent may authorize the topic too.
    fn authorizing_token(
        &self,
        subscriptions: &Subscriptions,
        hint: u32,
        protected: &ProtectedTopic,
    ) -> Option<AuthorizingToken> {
        let hint = subscriptions.topic(hint).map(|topic| (hint, topic));

        let mut candidates = hint.into_iter().chain(subscriptions.newest_first());
        candidates.find_map(|(number, topic)| match topic {
            Topic::Token(secret) => self.may_read(secret, protected).then_some(number),
            _ => None,
        })
    }
}

impl ReadableTopics {
    /// Registers subscription `number` for the topic if the agent may read it. Returns whether it was registered.
    pub(super) fn try_add(
        &mut self,
        number: u32,
        protected: &ProtectedTopic,
        hint: u32,
        subscriptions: &Subscriptions,
        permissions: &PermissionCheck<'_>,
    ) -> bool {
        // A token whose lookup is pending grants nothing, because any unknown secret starts a lookup.
        let Some(token) = permissions.authorizing_token(subscriptions, hint, protected) else { return false };

        if protected.is_gateways() {
            self.gateways = Some(number);
        }
        self.topics.insert(number, (protected.clone(), token));
        self.by_token.entry(token).or_default().insert(number);
        true
    }

    /// Returns whether the agent subscribes to the addresses of the gateways.
    pub(super) fn includes_gateways(&self) -> bool {
        self.gateways.and_then(|number| self.topics.get(&number)).is_some_and(|(topic, _)| topic.is_gateways())
    }

    /// Removes the subscription.
    pub(super) fn remove(&mut self, number: u32) {
        let Some((_, token)) = self.topics.remove(&number) else { return };
        if let Some(numbers) = self.by_token.get_mut(&token) {
            numbers.remove(&number);
            if numbers.is_empty() {
                self.by_token.remove(&token);
            }
        }
    }

    /// Checks the topics again after the permissions of token `changed` have changed. Removes and returns the
    /// subscriptions that no token authorizes any longer.
    pub(super) fn remove_unauthorized(
        &mut self,
        changed: AuthorizingToken,
        subscriptions: &Subscriptions,
        permissions: &PermissionCheck<'_>,
    ) -> Vec<(u32, ProtectedTopic)> {
        let mut unauthorized = Vec::new();
        for number in self.by_token.remove(&changed).unwrap_or_default() {
            let Some((protected, _)) = self.topics.remove(&number) else { continue };
            if !self.try_add(number, &protected, changed, subscriptions, permissions) {
                unauthorized.push((number, protected));
            }
        }
        unauthorized
    }
}
