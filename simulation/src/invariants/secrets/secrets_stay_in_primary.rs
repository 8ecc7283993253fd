//! Invariant: a token secret that clients present only to the primary never leaves the server that received it, even if
//! the request names a secondary. Every secondary must be at feature level 4 (docs/SECURITY.md).

use carrack_authority::levels::{TOKEN_DIGESTS, readers::Reader};

use crate::{
    crypto::registry::{KeyRegistry, Secret, SecretOwner},
    invariants::{
        Invariant, InvariantContext,
        observations::{ClientEvent, PeerTraffic},
    },
    world::PRIMARY,
};

const NAME: &str = "secrets_stay_in_primary";

/// The invariant's state: the registry of secrets to search for in the traffic between servers.
pub(crate) struct SecretsStayInPrimary(pub(crate) KeyRegistry);

impl Invariant for SecretsStayInPrimary {
    fn on_client_event(&mut self, _context: &InvariantContext<'_>, event: &ClientEvent) {
        if let ClientEvent::PrimarySecretChosen(secret) = event {
            let secret = Secret::new("secret", secret.as_bytes()).with_text(&secret.to_string());
            self.0.note(&SecretOwner::Client, "a token", [secret]);
        }
    }

    fn on_peer_traffic(&mut self, context: &InvariantContext<'_>, traffic: &PeerTraffic) {
        let PeerTraffic { host, port, bytes } = traffic;

        // A server that is replaying its Raft log may still see the secondaries at an older feature level.
        let has_older_secondary = context.views.get(&**host).is_none_or(|view| {
            let mut readers = view
                .state
                .federation()
                .datacenters()
                .map(|secondary| Reader::Datacenter(secondary.name.clone(), secondary.cluster));
            readers.any(|reader| view.state.cluster().level_of(&reader) < TOKEN_DIGESTS)
        });
        if has_older_secondary || context.shared.datacenter_of(host) != Some(PRIMARY) {
            return;
        }

        for finding in self.0.search(bytes).into_iter().filter(|finding| finding.owner == SecretOwner::Client) {
            context
                .shared
                .violate(NAME, format!("expected no token secret on the {port} port, but {host} sent {finding}"));
        }
    }
}
