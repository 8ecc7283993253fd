//! One datacenter in a state scenario: its replicated state, and builders for the records that it needs. The
//! state machine does not parse keys or certificates, so random bytes stand in for them.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    Command, Entry, Outcome, Proposal, Rejection, State,
    access::acl::{AccessorId, PolicyId, Token},
    cluster::member::{Addresses, Member},
    command::Bootstrap,
    id::{Digest, FeatureLevel, KeyId, NodeId, Revision, Serial, StoreId},
    issuance::{
        Grant, Holder, HolderId, Issuance,
        issuer::{IssuerRequest, SignedIssuer},
    },
    key::{Der, KeyKind},
    roots::{
        ca_config::CaConfig,
        root::{BUILTIN, Ca, NewRoot},
    },
    spiffe::{Identity, Name, SpiffeId},
    state::Cluster,
    time::Timestamp,
};
use rand::RngExt;
use uuid::Uuid;

use crate::random::Stream;

pub(super) const DAY: Duration = Duration::from_secs(86_400);
/// The management token, which is never deleted.
const MANAGEMENT: AccessorId = AccessorId(Uuid::from_u128(1 << 100));

pub(super) fn name(text: &str) -> Name {
    Name::parse("name", text).expect("a name in the state scenario is invalid")
}

pub(super) fn new_root(random: &mut Stream, now: Timestamp) -> NewRoot {
    let id = KeyId(random.random());
    NewRoot {
        id,
        provider: BUILTIN.into(),
        certificate: Der::from(id.0.to_vec()),
        chain: Vec::new(),
        key_kind: KeyKind::EcP256,
        not_before: now.minus(DAY),
        not_after: now.plus(3650 * DAY),
        sealed_key: None,
    }
}

pub(super) fn new_token(random: &mut Stream) -> Token {
    let accessor = AccessorId(Uuid::from_u128(random.random::<u128>() | 1 << 127));
    Token { accessor, secret: Digest(random.random()), ..Token::anonymous() }
}

fn new_member(random: &mut Stream, node: NodeId) -> Member {
    Member {
        node,
        name: name("a"),
        store: StoreId(random.random()),
        addresses: Addresses { raft: "a:8300".into(), grpc: "a:8503".into(), wan: Some("a:8302".into()) },
        sealing_recipient: "age1a".into(),
        supports: FeatureLevel::SUPPORTED,
        certificate: None,
        former_key: None,
        request: None,
        is_leaving: false,
        admitted_at: Timestamp::EPOCH,
        created: Revision::default(),
        modified: Revision::default(),
    }
}

/// A datacenter with one server, whose log is applied immediately.
pub(super) struct Datacenter {
    pub(super) state: State,
    pub(super) node: NodeId,
}

impl Datacenter {
    /// Bootstraps a primary with its first root and its management token.
    pub(super) fn new(random: &mut Stream, now: Timestamp) -> Result<Self, Rejection> {
        let mut primary = Self { state: State::default(), node: NodeId(1) };
        let bootstrap = Box::new(Bootstrap {
            cluster: Uuid::from_u128(random.random()),
            datacenter: name("dc1"),
            trust_domain: "example.org".parse().expect("failed to parse the trust domain"),
            feature_level: FeatureLevel::SUPPORTED,
            recovery: None,
            member: new_member(random, primary.node),
            server_root: new_root(random, now),
            config: CaConfig::default(),
        });
        primary.apply(now, Command::Bootstrap(bootstrap))?;

        let root = new_root(random, now);
        primary.apply(now, Command::PublishRoot { ca: Ca::Mesh, root: root.clone() })?;
        let expected = primary.revision();
        primary.apply(now, Command::ActivateRoot { ca: Ca::Mesh, root: root.id, expected, expected_active: None })?;

        let token = Token { accessor: MANAGEMENT, policies: vec![PolicyId::GLOBAL_MANAGEMENT], ..new_token(random) };
        primary.apply(now, Command::BootstrapAcl { token, reset: None })?;

        Ok(primary)
    }

    pub(super) fn apply(&mut self, now: Timestamp, command: Command) -> Result<Outcome, Rejection> {
        let entry = Entry { stamp: now, proposals: vec![Proposal { proposer: self.node, command }] };
        self.state.apply(self.state.index() + 1, &entry).outcomes.remove(0).into_result()
    }

    /// Advances cluster time, as the leader's periodic empty entry does.
    pub(super) fn tick(&mut self, now: Timestamp) {
        self.state.apply(self.state.index() + 1, &Entry { stamp: now, proposals: Vec::new() });
    }

    pub(super) fn revision(&self) -> Revision {
        Revision(self.state.index())
    }

    pub(super) fn cluster(&self) -> &Cluster {
        self.state.cluster().identity().expect("the datacenter is not bootstrapped")
    }

    pub(super) fn add_issuer(&mut self, random: &mut Stream, now: Timestamp, root: KeyId) -> Result<KeyId, Rejection> {
        let node = self.node;
        let key = KeyId(random.random());
        let der = Der::from(key.0.to_vec());
        let not_before = now.minus(Duration::from_secs(60));
        let key_kind = KeyKind::EcP256;
        let revision = Revision::default();

        self.apply(
            now,
            Command::RequestIssuer(IssuerRequest { node, root, csr: der.clone(), key, key_kind, revision }),
        )?;

        let expected = self.revision();
        let not_after = now.plus(300 * DAY);
        self.apply(
            now,
            Command::RecordIssuer(SignedIssuer { node, expected, certificate: der, not_before, not_after }),
        )?;

        Ok(key)
    }

    pub(super) fn record_leaf(
        &mut self,
        random: &mut Stream,
        now: Timestamp,
        key: KeyId,
        (grant, holder): (Grant, HolderId),
    ) -> Result<Outcome, Rejection> {
        let Cluster { trust_domain, datacenter, .. } = self.cluster().clone();
        let issuance = Issuance {
            serial: Serial::from_random(random.random()),
            identity: Arc::new(Identity::Spiffe(SpiffeId::service(trust_domain, datacenter, name("web")))),
            grant: Arc::new(grant),
            public_key: Digest(random.random()),
            certificate: Digest(random.random()),
            not_before: now.minus(Duration::from_secs(60)),
            not_after: now.plus(DAY),
            issuer: key,
            holder: Arc::new(Holder { id: holder, slot: "web".into() }),
            deadline: now.plus(Duration::from_secs(5)),
        };

        self.apply(now, Command::RecordIssuance(issuance))
    }
}
