//! Lists the unused one-time tokens.

use crate::{
    id::Digest,
    spiffe::Name,
    state::{JoinerKind, State, UnusedToken},
};

impl State {
    /// Returns all unused one-time tokens: join tokens, then federation tokens, then agent tokens.
    pub fn unused_tokens(&self) -> impl Iterator<Item = UnusedToken> {
        let unused = |joiner, secret: &Digest, name: &Name, expires_at, created| UnusedToken {
            joiner,
            secret: *secret,
            name: name.clone(),
            expires_at,
            created,
        };
        let servers = self.cluster.join_tokens().filter(|token| token.consumed.is_none());
        let datacenters = self.federation.federation_tokens().filter(|token| token.consumed.is_none());
        let agents = self.cluster.agent_tokens().filter(|token| token.consumed.is_none());
        let servers =
            servers.map(move |it| unused(JoinerKind::Server, &it.secret, &it.node_name, it.expires_at, it.created));
        let datacenters = datacenters
            .map(move |it| unused(JoinerKind::Datacenter, &it.secret, &it.datacenter, it.expires_at, it.created));
        let agents = agents.map(move |it| unused(JoinerKind::Agent, &it.secret, &it.node, it.expires_at, it.created));
        servers.chain(datacenters).chain(agents)
    }
}
