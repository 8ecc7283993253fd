//! Generates the commands between datacenters. Reports and replication updates come from the actual state of the peer.

use carrack_authority::{
    Command, State,
    federation::{AdmitDatacenter, FederationToken, RemoteIssuer, Table},
    id::Revision,
    levels::readers::Reader,
    roots::{mesh::ProxyAnnouncement, partners::BundleHost, root::Ca},
    state::StateRecord,
    time::Timestamp,
};
use uuid::Uuid;

use super::Chooser;
use crate::{
    scenario::{datacenter_info, datacenter_name, replication_update},
    world::*,
};

impl Chooser<'_> {
    pub(super) fn federation_command(&mut self, state: &State, peers: &[&State]) -> Command {
        let primary = peers.iter().find(|peer| state.cluster().primary() == Some(&datacenter_name(peer)));
        if let Some(primary) = primary
            && !self.once_in(12)
        {
            return self.replication(state, primary);
        }

        let peer = self.of(peers);
        if state.federation().datacenter(&datacenter_name(peer)).is_none() != self.once_in(12) {
            self.datacenter_admission(state, peer)
        } else {
            self.datacenter_report(state, peer)
        }
    }

    fn replication(&mut self, state: &State, primary: &State) -> Command {
        if let Some(pending) = state.roots().pending_activation()
            && self.once_in(3)
        {
            let mut activation = pending.activation;
            self.spoil(&mut activation, &[0, u64::MAX]);
            return Command::FollowActivation { activation };
        }

        let mut tables = Table::ALL;
        tables.rotate_left(self.below(Table::ALL.len()));
        let updates = tables.map(|table| replication_update(primary, state, table));
        let mut update = updates.iter().find(|update| update.from != update.to).unwrap_or(&updates[0]).clone();

        self.spoil(&mut update.primary, &[Uuid::nil()]);
        self.spoil(&mut update.from.revision, &[Revision(u64::MAX)]);
        Command::ReplicateFromPrimary(Box::new(update))
    }

    /// Admits the peer, or creates the federation token that it needs first.
    pub(super) fn datacenter_admission(&mut self, state: &State, peer: &State) -> Command {
        let unused = state.to_records().find_map(|record| match record {
            StateRecord::FederationToken(token) if token.consumed.is_none() => Some(token),
            _ => None,
        });
        let Some(token) = unused.filter(|_| !self.once_in(5)) else {
            let datacenter = datacenter_name(peer);
            let secret = if self.once_in(4) { digest(datacenter.as_str()) } else { digest(&self.fresh_label("token")) };
            let mut expires_at = self.now.plus(DAY);
            self.spoil(&mut expires_at, &[Timestamp(0), Timestamp(u64::MAX)]);

            return Command::CreateFederationToken(FederationToken {
                secret,
                datacenter,
                expires_at,
                consumed: None,
                created: Revision(0),
            });
        };

        if state.federation().datacenter(&token.datacenter).is_some() && self.once_in(2) {
            return Command::DeleteUnusedToken { secret: token.secret };
        }

        let admission = Box::new(AdmitDatacenter { secret: token.secret, facts: datacenter_info(peer) });
        if self.once_in(2) { Command::AdmitDatacenter(admission) } else { Command::ReattachDatacenter(admission) }
    }

    fn datacenter_report(&mut self, state: &State, peer: &State) -> Command {
        let mut info = datacenter_info(peer);
        self.spoil(&mut info.cluster, &[Uuid::nil()]);
        self.spoil(&mut info.server_roots, &[Vec::new()]);

        let datacenter = info.name.clone();
        let cluster = info.cluster;
        match self.below(10) {
            0 => Command::AnnounceDatacenter(Box::new(info)),
            1..3 => Command::AnnounceServersOf { datacenter, cluster, servers: peer.cluster().own_servers() },
            3..5 => Command::AnnounceProgress { datacenter, cluster, progress: Box::new(peer.own_progress(|_| false)) },
            5 => Command::AnnounceReader {
                reader: Reader::Datacenter(datacenter, cluster),
                reads: peer.cluster().feature_level(),
            },
            6 => Command::AnnounceProxies(Box::new(ProxyAnnouncement {
                datacenter,
                cluster,
                report: peer.own_proxy_report(),
            })),
            7 => self.refresh_hint(BundleHost::Datacenter(datacenter, cluster)),
            _ => self.remote_issuer(state, peer),
        }
    }

    fn remote_issuer(&mut self, state: &State, peer: &State) -> Command {
        let fresh = key_id(&self.fresh_label("issuer"));
        let mut issuer = RemoteIssuer {
            id: self.pick(peer.issuance().issuers()).map_or(fresh, |issuer| issuer.id),
            datacenter: datacenter_name(peer),
            node: self.any_node(peer),
            root: self.any_root(state, Ca::Mesh),
            certificate: der("remote issuer"),
            not_before: self.now.minus(HOUR),
            not_after: self.now.plus(DAY * 30),
            created: Revision(0),
        };

        self.spoil(&mut issuer.not_after, &[Timestamp(0), Timestamp(u64::MAX)]);
        Command::RecordRemoteIssuer(Box::new(issuer))
    }
}
