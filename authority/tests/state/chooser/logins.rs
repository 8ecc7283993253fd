//! Generates the commands for auth methods, binding rules and login tokens.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    Command, State,
    access::{
        acl::{ServiceIdentity, Token},
        login::{
            AuthMethod, BindKind, BindingRule, KUBERNETES, Login, LoginGrant, NamespaceRule, NewLogin, PodBundle, UNIX,
        },
    },
    id::Revision,
    issuance::{Grant, Issuance},
    spiffe::Name,
    time::Timestamp,
};

use super::{Chooser, SERVICES};
use crate::{logins, world::*};

impl Chooser<'_> {
    pub(super) fn login_command(&mut self, state: &State) -> Command {
        if state.access().logins().methods().next().is_none() || self.once_in(8) {
            let method = Box::new(self.auth_method());
            let expected = self.expected(state.access().logins().method(&method.name).map(|found| found.modified));
            return Command::PutAuthMethod { expected, method };
        }

        match self.below(16) {
            0 => Command::DeleteAuthMethod { name: self.method_name(state) },
            1..3 => {
                let rule = Box::new(self.binding_rule(state));
                let expected = self.expected(state.access().logins().rule(&rule.id).map(|found| found.modified));
                Command::PutBindingRule { expected, rule }
            }
            3 => Command::DeleteBindingRule { id: self.uuid(3) },
            4..10 => self.login(state),
            10 => self.login_extension(state),
            11..13 => self.pod_bundle(state),
            _ => {
                let login = self.pick(state.access().acl().tokens().filter(|token| token.auth_method.is_some()));
                let grant = Arc::new(Grant::Token(login.map_or(accessor(1), |token| token.accessor)));
                Command::RecordIssuance(Issuance { grant, ..self.issuance(state, "web") })
            }
        }
    }

    /// Returns the name of an auth method that usually exists.
    pub(super) fn method_name(&mut self, state: &State) -> Name {
        let mut chosen = self.pick(state.access().logins().methods()).map_or(name("jwt"), |method| method.name.clone());
        self.spoil(&mut chosen, &[name("x")]);
        chosen
    }

    pub(super) fn auth_method(&mut self) -> AuthMethod {
        let kind = self.of(&[KUBERNETES, KUBERNETES, UNIX, "jwt"]);
        let mut method = AuthMethod {
            name: name(kind),
            kind: kind.into(),
            config: self.of(&["{}", "{\"a\":1}"]).into(),
            ..logins::method(self.of(&[None, None, Some(HOUR)]))
        };

        let namespaces = NamespaceRule { selector: "x".repeat(1 << 14), namespace: "${value.team".into() };
        self.spoil(&mut method.max_token_ttl, &[Some(Duration::ZERO), Some(Duration::MAX)]);
        self.spoil(&mut method.is_global, &[true]);
        self.spoil(&mut method.kind, &[String::new(), "x".repeat(1 << 12)]);
        self.spoil(&mut method.config, &[String::new(), "x".repeat(1 << 17)]);
        self.spoil(&mut method.namespace_rules, &[vec![namespaces; 65]]);
        method
    }

    pub(super) fn binding_rule(&mut self, state: &State) -> BindingRule {
        let mut rule = BindingRule {
            id: self.uuid(3),
            description: String::new(),
            method: self.method_name(state),
            selector: String::new(),
            kind: self.of(&[BindKind::Service, BindKind::Node, BindKind::Role, BindKind::Policy]),
            name: self.of(&SERVICES).into(),
            created: Revision(0),
            modified: Revision(0),
        };

        self.spoil(&mut rule.selector, &["value.x ==".into(), "(".repeat(1 << 12), "x".repeat(1 << 14)]);
        self.spoil(&mut rule.name, &["${".into(), "x".repeat(1 << 12)]);
        rule
    }

    /// Creates a login token, with the command of any feature level.
    pub(super) fn login(&mut self, state: &State) -> Command {
        let mut token = Token {
            auth_method: Some(self.method_name(state)),
            is_local: true,
            expires_at: Some(self.now.plus(HOUR)),
            service_identities: vec![ServiceIdentity { service: name("web"), datacenters: Vec::new() }],
            ..token(2 + self.below(6) as u128)
        };
        let expected = self.expected(state.access().acl().token(token.accessor, self.now).map(|found| found.modified));

        self.spoil(&mut token.is_local, &[false]);
        self.spoil(&mut token.expires_at, &[None, Some(Timestamp(0)), Some(Timestamp(u64::MAX))]);

        match self.below(4) {
            0 => Command::PutToken { expected, token },
            1 => Command::PutLoginToken { token, subject: "alice".into() },
            _ => {
                let evaluated = self.of(&[Revision(0), Revision(state.index())]);
                let login =
                    Login { attributes: "{}".into(), grants: [LoginGrant::Service(name("web"))].into(), evaluated };
                Command::RecordLogin(Box::new(NewLogin { token, subject: "alice".into(), login }))
            }
        }
    }

    fn login_extension(&mut self, state: &State) -> Command {
        let grant = LoginGrant::Service(name(self.of(&["web", "web", "db"])));
        let admitted = state
            .access()
            .due_logins(state.cluster())
            .map(|(accessor, ..)| (accessor, [grant.clone()].into()))
            .collect();
        Command::ExtendLogins { evaluated: self.expected(Some(Revision(state.index()))), admitted }
    }

    fn pod_bundle(&mut self, state: &State) -> Command {
        let method = self.method_name(state);
        let expected = self.expected(state.access().logins().method(&method).map(|found| found.modified));
        let roots = state.roots().mesh().bundle().iter().map(|root| root.material.id).collect();
        Command::RecordPodBundle(PodBundle { method, expected, roots: (!self.once_in(5)).then_some(roots) })
    }
}
