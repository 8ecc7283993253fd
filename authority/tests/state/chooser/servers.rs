//! Generates the commands that admit, certify and remove servers.

use carrack_authority::{
    Command, State,
    cluster::member::{AdmitServer, JoinToken, ServerCertificate, ServerCertificateRequest},
    id::{FeatureLevel, NodeId, Revision},
    roots::root::Ca,
    time::Timestamp,
};

use super::Chooser;
use crate::world::*;

const SERVERS: [&str; 4] = ["a", "b", "c", "d"];

impl Chooser<'_> {
    pub(super) fn server_command(&mut self, state: &State) -> Command {
        if state.cluster().members().count() > 1 && self.once_in(4) {
            return self.removal(state);
        }

        match self.below(16) {
            0 => Command::CreateJoinToken(self.join_token()),
            1..3 => Command::CreateJoinTokenBy { token: self.join_token(), creator: accessor(1) },
            3..6 => Command::AdmitServer(Box::new(self.admission(state))),
            6..8 => self.server_certificate(state),
            8 => {
                let supports = self.of(&[self.level_max, self.level_max, FeatureLevel(1)]);
                Command::AnnounceServer {
                    node: self.any_node(state),
                    addresses: addresses(self.of(&SERVERS)),
                    supports,
                }
            }
            9..11 => self.removal(state),
            11 => Command::DeleteUnusedToken { secret: digest(self.of(&["join b", "join c", "agent 1", "dc2"])) },
            12 => Command::ActivateJoinSecret { fingerprint: digest(&format!("secret {}", self.below(12))) },
            13 => Command::DisableJoinSecret,
            _ => {
                let secret = state.cluster().join_secrets().active.unwrap_or(digest("x"));
                Command::AdmitServerWithSecret(Box::new(AdmitServer { secret, ..self.admission(state) }))
            }
        }
    }

    fn join_token(&mut self) -> JoinToken {
        let mut token = join_token(self.of(&SERVERS), self.now.plus(DAY));
        self.spoil(&mut token.secret, &[digest("join a"), digest("join b")]);
        self.spoil(&mut token.expires_at, &[Timestamp(0), Timestamp(u64::MAX), self.now]);
        self.spoil(&mut token.consumed, &[Some((digest("x"), NodeId(1)))]);
        token
    }

    fn admission(&mut self, state: &State) -> AdmitServer {
        let has_token = |server: &&str| state.cluster().join_token(&admit(server).secret).is_some();
        let candidate = self.pick(SERVERS.into_iter().filter(has_token)).unwrap_or("b");
        let mut server = AdmitServer { supports: self.level_max, ..admit(candidate) };

        // A removed server tries to rejoin with its old data directory.
        if let Some(removed) = state.cluster().removed_members().next()
            && self.once_in(4)
        {
            server.store = removed.store;
        }

        self.spoil(&mut server.secret, &[digest("join a"), digest("join b")]);
        self.spoil(&mut server.store, &[store("x"), store("a"), store("b")]);
        self.spoil(&mut server.supports, &[FeatureLevel(0), FeatureLevel(u32::MAX)]);
        self.spoil(&mut server.public_key, &[digest("x")]);
        self.spoil(&mut server.csr, &[der(""), der(&"x".repeat(1 << 14))]);
        server
    }

    fn server_certificate(&mut self, state: &State) -> Command {
        let members: Vec<_> = state.cluster().members().cloned().collect();
        let member = self.of(&members);
        let server = self.of(&SERVERS);

        if self.once_in(2) {
            let csr = der(server);
            let public_key = digest(&format!("key {server}"));
            let request = ServerCertificateRequest { csr, public_key, revision: Revision(u64::MAX) };
            return Command::RequestServerCertificate { node: member.node, request };
        }

        let expected = self.expected(member.request.as_ref().map(|request| request.revision));
        let mut certificate = ServerCertificate {
            certificate: der(server),
            public_key: member.request.as_ref().map_or(digest("x"), |request| request.public_key),
            root: self.any_root(state, Ca::Server),
            not_before: self.now,
            not_after: self.now.plus(DAY * 30),
        };

        self.spoil(&mut certificate.public_key, &[digest("x")]);
        self.spoil(&mut certificate.root, &[key_id("x")]);
        self.spoil(&mut certificate.not_after, &[Timestamp(0), Timestamp(u64::MAX)]);
        Command::RecordServerCertificate { node: member.node, expected, certificate }
    }

    fn removal(&mut self, state: &State) -> Command {
        let leaving = state.cluster().members().find(|member| member.is_leaving).map(|member| member.node);
        let any = self.any_node(state);
        if leaving.is_none() && !self.once_in(4) {
            if state.cluster().supports(FeatureLevel(6)) && self.once_in(2) {
                return Command::RemoveLostServer { node: any };
            }
            return Command::RequestRemoval { node: any };
        }

        let node = leaving.unwrap_or(any);
        let expected = self.expected(state.cluster().member(node).map(|member| member.modified));
        Command::RemoveServer { node, expected }
    }
}
