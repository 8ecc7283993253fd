//! Generates the commands for issuers, leaves and the names of services.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use carrack_authority::{
    Command, State,
    access::acl::PolicyId,
    id::{FeatureLevel, NodeId, Serial},
    issuance::{
        Grant, Holder, HolderId, Issuance, Review, ServiceAccount,
        issuer::{Issuer, IssuerPhase, SignedIssuer},
        service_names::NameAssignment,
    },
    roots::root::RootPhase,
    spiffe::{Identity, SpiffeId, SpiffePath},
    time::Timestamp,
    x509::leaf_name::LeafName,
};

use super::{Chooser, SERVICES};
use crate::{scenario::datacenter_name, world::*};

const LINKERD_NAME: &str = "web.shop.serviceaccount.identity.linkerd.example.org";
const NAMES: [&str; 3] = ["web.internal", "db.internal", LINKERD_NAME];

impl Chooser<'_> {
    pub(super) fn issuance_command(&mut self, state: &State) -> Command {
        // Remove the obstacles to issuance, or most leaves of a long scenario would be rejected.
        if !self.once_in(4) {
            if state.cluster().identity().unwrap().is_halted {
                return Command::SetHalt { halted: false };
            }
            if !state.cluster().clock().ahead.is_zero() {
                return Command::RecordClocks { ahead: Duration::ZERO };
            }
            if !state.issuance().issuers().any(|issuer| self.can_sign(state, issuer)) {
                return self.signed_issuer(state);
            }
        }

        let service = self.of(&SERVICES);
        match self.below(16) {
            0..5 => Command::RecordIssuance(self.issuance(state, service)),
            5..8 => Command::RecordIssuance(self.issuance_without_token(state)),
            8 => self.issuer_request(state),
            9 => self.signed_issuer(state),
            10..12 => self.service_names(state),
            12 if state.cluster().supports(FeatureLevel(5)) && !self.once_in(3) => self.release_command(state),
            12 => Command::for_leaf(self.issuance(state, service), self.names()),
            _ => match self.pick(
                state.issuance().named_services().all().filter(|named| SERVICES.contains(&named.service.as_str())),
            ) {
                Some(named) => Command::for_leaf(self.issuance(state, named.service.as_str()), named.names.clone()),
                None => self.service_names(state),
            },
        }
    }

    fn can_sign(&self, state: &State, issuer: &Issuer) -> bool {
        let has_active_root = state.roots().mesh().active().is_some_and(|root| root.material.id == issuer.root);
        has_active_root
            && issuer.phase == IssuerPhase::Live
            && issuer.node == self.leader
            && issuer.not_after > self.now.plus(DAY)
    }

    pub(super) fn issuance(&mut self, state: &State, service_name: &str) -> Issuance {
        let mut leaf = issuance(self.below(200) as u64, service_name, self.now);
        leaf.identity = service(datacenter_name(state).as_str(), service_name);
        leaf.not_after = self.now.plus(state.roots().ca_config().config.leaf_ttl.min(DAY));

        let allows_any_issuer = self.once_in(8);
        let issuers: Vec<_> =
            state.issuance().issuers().filter(|issuer| allows_any_issuer || self.can_sign(state, issuer)).collect();
        if let Some(issuer) = self.pick(issuers) {
            leaf.issuer = issuer.id;
            leaf.not_before = leaf.not_before.max(issuer.not_before);
        }

        let management =
            state.access().acl().tokens().find(|token| token.policies.contains(&PolicyId::GLOBAL_MANAGEMENT));
        let accessor = match management {
            Some(token) if !self.once_in(4) => token.accessor,
            _ => accessor(self.below(6) as u128),
        };
        leaf.grant = Arc::new(Grant::Token(accessor));

        let holder_id =
            self.of(&[HolderId::Server(self.leader), HolderId::Login(accessor), HolderId::Agent(name("n1"))]);
        leaf.holder = Arc::new(Holder { id: holder_id, slot: self.of(&["", "one"]).into() });

        if let Some(recorded) = state.issuance().log().after(0).next() {
            self.spoil(&mut leaf.serial, &[recorded.issuance.serial]);
        }
        self.spoil_issuance(&mut leaf);
        leaf
    }

    fn release_command(&mut self, state: &State) -> Command {
        if self.once_in(2) {
            return Command::RecordPodLeaf(
                self.issuance(state, "web"),
                BTreeSet::new(),
                served_pod(self.of(&["a", "b"])),
            );
        }

        let login = self.pick(state.access().acl().tokens().map(|token| token.accessor));
        let leaf = self.pick(state.issuance().log().after(0).map(|record| record.issuance.serial));
        Command::Release { logins: Vec::from_iter(login), leaves: Vec::from_iter(leaf) }
    }

    fn spoil_issuance(&mut self, leaf: &mut Issuance) {
        let now = self.now;
        let times = [Timestamp(0), Timestamp(u64::MAX), now, now.plus(DAY * 4), now.minus(DAY)];
        self.spoil(&mut leaf.not_before, &times);
        self.spoil(&mut leaf.not_after, &times);
        self.spoil(&mut leaf.not_after, &[now.plus(HOUR), now.plus(DAY * 2), now.plus(Duration::from_millis(1))]);
        self.spoil(&mut leaf.deadline, &times);

        self.spoil(&mut leaf.serial, &[Serial([0; 20]), Serial([0xff; 20]), collision(1), collision(2), collision(3)]);
        self.spoil(&mut leaf.certificate, &[digest("x")]);
        self.spoil(&mut leaf.issuer, &[key_id("x")]);

        let long = Arc::new(Identity::LinkerdDns("x".repeat(1 << 12).into()));
        self.spoil(&mut leaf.identity, &[service("dc2", "web"), long]);
        let review = Arc::new(Review { method: name("k8s"), digest: digest("review") });
        self.spoil(&mut leaf.grant, &[Arc::new(Grant::Review(review)), Arc::new(Grant::Agent(name("n1")))]);
        let holder_id = HolderId::Server(NodeId(u64::MAX));
        self.spoil(&mut leaf.holder, &[Arc::new(Holder { id: holder_id, slot: "x".repeat(1 << 12).into() })]);
    }

    /// Returns the leaf of an agent, a pod, or a Linkerd or Istio proxy.
    fn issuance_without_token(&mut self, state: &State) -> Issuance {
        let mut leaf = self.issuance(state, "web");

        if let Some(agent) = self.pick(state.cluster().agents())
            && self.once_in(4)
        {
            let trust_domain = state.cluster().identity().unwrap().trust_domain.clone();
            let path = SpiffePath::Agent { datacenter: datacenter_name(state), node: agent.node.clone() };
            leaf.identity = Arc::new(Identity::Spiffe(SpiffeId { trust_domain, path }));
            leaf.grant = Arc::new(Grant::Agent(agent.node.clone()));
            leaf.public_key = agent.public_key;
            return leaf;
        }

        let method = self.method_name(state);
        if self.once_in(3) {
            leaf.holder = Arc::new(Holder { id: HolderId::Pod("shop/web".into()), slot: "".into() });
            leaf.grant = Arc::new(Grant::ServiceAccount(Arc::new(ServiceAccount { method, name: "shop/web".into() })));
        } else {
            let istio = Identity::Spiffe("spiffe://example.org/ns/shop/sa/web".parse().unwrap());
            leaf.identity = Arc::new(self.of(&[istio, Identity::LinkerdDns(LINKERD_NAME.into())]));
            leaf.grant = Arc::new(Grant::Review(Arc::new(Review { method, digest: digest("review") })));
        }
        leaf
    }

    fn names(&mut self) -> BTreeSet<LeafName> {
        let mut names: BTreeSet<_> = (0..self.below(3)).map(|_| self.of(&NAMES).parse().unwrap()).collect();
        if self.once_in(3) {
            names.insert(LeafName::parse_common_name(self.of(&SERVICES)).unwrap());
        }
        names
    }

    fn service_names(&mut self, state: &State) -> Command {
        let service = name(self.of(&SERVICES));
        let found = state.issuance().named_services().for_service(&service).filter(|found| !found.names.is_empty());
        let expected = self.expected(found.map(|found| found.modified));
        let mut assignment = NameAssignment { expected, service, names: self.names(), takes_over: self.once_in(3) };

        if state.cluster().supports(FeatureLevel(5)) {
            match self.below(6) {
                0 => return Command::AssignDelegatedNames(assignment),
                1 => {
                    assignment.names.extend([self.of(&["*.web.internal", "IP=10.0.0.7", "TTL=86400"]).parse().unwrap()])
                }
                _ => {}
            }
        }
        assignment.into()
    }

    fn issuer_request(&mut self, state: &State) -> Command {
        let roots = state.roots().mesh().bundle();
        let roots: Vec<_> = roots.into_iter().filter(|root| root.phase != RootPhase::Retired).collect();
        let mut request = issuer_request(self.leader.0, "root 1", &self.fresh_label("issuer"));
        if !roots.is_empty() {
            request.root = self.of(&roots).material.id;
        }

        self.spoil(&mut request.key, &[key_id("issuer a")]);
        self.spoil(&mut request.node, &[NodeId(0), NodeId(2), NodeId(u64::MAX)]);
        self.spoil(&mut request.root, &[key_id("x")]);
        self.spoil(&mut request.csr, &[der(&"x".repeat(1 << 14))]);
        Command::RequestIssuer(request)
    }

    pub(super) fn signed_issuer(&mut self, state: &State) -> Command {
        let requests: Vec<_> = state.issuance().issuer_requests().cloned().collect();
        if requests.is_empty() {
            return self.issuer_request(state);
        }

        let request = self.of(&requests);
        let expected = self.expected(Some(request.revision));
        let mut signed = SignedIssuer {
            certificate: der(&format!("issuer {}", request.key)),
            ..signed_issuer(request.node.0, expected.0, self.now.minus(HOUR))
        };

        self.spoil(&mut signed.not_before, &[Timestamp(0), Timestamp(u64::MAX), self.now]);
        self.spoil(&mut signed.not_after, &[Timestamp(0), Timestamp(u64::MAX), self.now.plus(HOUR)]);
        self.spoil(&mut signed.node, &[NodeId(7)]);
        Command::RecordIssuer(signed)
    }
}

/// Returns one of several serial numbers with a common prefix.
fn collision(last: u8) -> Serial {
    let mut bytes = [7; 20];
    bytes[19] = last;
    Serial(bytes)
}
