//! Commands that users cause now and then: auth methods, binding rules, logins, revocations, one-time tokens, reports.
//! Mostly ones that fit the state, as the others.

use std::time::Duration;

use carrack_authority::{
    Command, State,
    acl::{ServiceIdentity, Token},
    federation::FederationToken,
    id::{NodeId, Revision},
    login::{AuthMethod, BindKind, BindingRule, NamespaceRule},
    spiffe::Name,
    time::Timestamp,
};
use uuid::Uuid;

use super::{Chooser, SERVICES};
use crate::world::*;

const METHODS: [&str; 2] = ["platform", "cluster"];

impl Chooser<'_> {
    pub(super) fn request(&mut self, state: &State) -> Command {
        match self.below(16) {
            0..3 => self.auth_method(state),
            3 => Command::DeleteAuthMethod { name: self.method() },
            4..6 => self.binding_rule(state),
            6 => Command::DeleteBindingRule { id: self.rule() },
            7..10 => self.login(state),
            10 => self.revoked_leaf(),
            11 => Command::DeleteUnusedToken { secret: digest(self.of(&["join a", "join b", "agent 1", "dc2"])) },
            12 => Command::SetRotationPeriod { period: self.of(&[None, Some(DAY * 30), Some(Duration::MAX)]) },
            13 => self.described_configuration(state),
            14 => self.federation_token(),
            _ => self.report(),
        }
    }

    fn method(&mut self) -> Name {
        name(self.of(&METHODS))
    }

    fn rule(&mut self) -> Uuid {
        Uuid::from_u128(self.below(3) as u128)
    }

    fn auth_method(&mut self, state: &State) -> Command {
        let mut method = AuthMethod {
            name: self.method(),
            kind: "jwt".into(),
            display_name: String::new(),
            description: String::new(),
            max_token_ttl: self.of(&[None, Some(HOUR)]),
            is_global: false,
            namespace_rules: Vec::new(),
            config: self.of(&["{}", "{\"a\":1}"]).into(),
            created: Revision(0),
            modified: Revision(0),
        };
        let expected = self.expected(state.logins().method(&method.name).map(|found| found.modified));
        let namespaces = NamespaceRule { selector: "x".repeat(1 << 14), namespace: "${value.team".into() };
        self.spoil(&mut method.max_token_ttl, &[Some(Duration::ZERO), Some(Duration::MAX)]);
        self.spoil(&mut method.is_global, &[true]);
        self.spoil(&mut method.kind, &[String::new(), "x".repeat(1 << 12)]);
        self.spoil(&mut method.config, &[String::new(), "x".repeat(1 << 17)]);
        self.spoil(&mut method.namespace_rules, &[vec![namespaces; 65]]);
        Command::PutAuthMethod { expected, method: Box::new(method) }
    }

    fn binding_rule(&mut self, state: &State) -> Command {
        let mut rule = BindingRule {
            id: self.rule(),
            description: String::new(),
            method: self.method(),
            selector: String::new(),
            kind: self.of(&[BindKind::Service, BindKind::Node, BindKind::Role, BindKind::Policy]),
            name: self.of(&SERVICES).into(),
            created: Revision(0),
            modified: Revision(0),
        };
        let expected = self.expected(state.logins().rule(&rule.id).map(|found| found.modified));
        self.spoil(&mut rule.selector, &["value.x ==".into(), "(".repeat(1 << 12), "x".repeat(1 << 14)]);
        self.spoil(&mut rule.name, &["${".into(), "x".repeat(1 << 12)]);
        Command::PutBindingRule { expected, rule: Box::new(rule) }
    }

    /// The token of a login, which its method ends and its leaves prolong.
    fn login(&mut self, state: &State) -> Command {
        let mut token = Token {
            auth_method: Some(self.method()),
            is_local: true,
            expires_at: Some(self.now.plus(HOUR)),
            service_identities: vec![ServiceIdentity { service: name(self.of(&SERVICES)), datacenters: Vec::new() }],
            ..token(self.below(6) as u128)
        };
        let expected = self.expected(state.acl().token(token.accessor, self.now).map(|found| found.modified));
        self.spoil(&mut token.is_local, &[false]);
        self.spoil(&mut token.expires_at, &[None, Some(Timestamp(0)), Some(Timestamp(u64::MAX))]);
        Command::PutToken { expected, token }
    }

    fn revoked_leaf(&mut self) -> Command {
        let (serial, mut until) = (serial(self.below(200) as u64), self.now.plus(DAY));
        self.spoil(&mut until, &[Timestamp(0), Timestamp(u64::MAX), self.now]);
        Command::RevokeLeaf { serial, until, reason: self.of(&["", "why"]).into() }
    }

    fn described_configuration(&mut self, state: &State) -> Command {
        let expected = self.expected(Some(state.ca_config().modified));
        Command::DescribeCaConfig { expected, keys: self.of(&["{}", "[", ""]).into() }
    }

    fn federation_token(&mut self) -> Command {
        let datacenter = name(self.of(&["dc1", "dc2", "dc3"]));
        if self.once_in(3) {
            return Command::RemoveDatacenter { name: datacenter };
        }
        let mut expires_at = self.now.plus(DAY);
        self.spoil(&mut expires_at, &[Timestamp(0), Timestamp(u64::MAX)]);
        let (consumed, created) = (None, Revision(0));
        let secret = digest(datacenter.as_str());
        Command::CreateFederationToken(FederationToken { secret, datacenter, expires_at, consumed, created })
    }

    fn report(&mut self) -> Command {
        let (datacenter, node) = (name(self.of(&["dc1", "dc2"])), NodeId(self.below(5) as u64));
        match self.once_in(3) {
            true => Command::CloseCompromise { datacenter, node },
            false => Command::ReportCompromise { datacenter, node, reason: self.of(&["", "why"]).into() },
        }
    }
}
