//! The HTTP rules that apply to one client of one port. An agent selects them once per connection, and
//! `carrack proxy` evaluates them for each request.

use std::collections::BTreeSet;

use super::{ClientId, DefaultPolicy, Intention, Request, ServicePort, Target, decide};

/// The intentions that decide the requests of a client, with the default policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestRules {
    /// Never empty. All have the same precedence.
    intentions: Vec<Intention>,
    client: ClientId,
    destination: ServicePort,
    default: DefaultPolicy,
    /// The names of the headers that any permission tests, in lowercase.
    tested_headers: BTreeSet<String>,
}

/// The reason why a request is denied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestDenial {
    #[error("{reason}; {detail}")]
    Rule { reason: String, detail: String },
    #[error(
        "the intention {intention} mentions a JWT, and `carrack proxy` verifies none, so it denies every request; \
         remove the JWT requirement, or use Envoy with a JWT filter"
    )]
    Jwt { intention: String },
    #[error("intentions cannot name the identity {client}")]
    NoSource { client: String },
}

impl RequestRules {
    /// Keeps the matching intentions with the highest precedence. Returns `None` if no intention matches.
    pub fn new<'a>(
        intentions: impl IntoIterator<Item = &'a Intention>,
        client: &ClientId,
        destination: &ServicePort,
        default: DefaultPolicy,
    ) -> Option<Self> {
        let source = client.source()?;
        let mut matching = Vec::from_iter(intentions);
        matching.retain(|intention| {
            intention.applies_to(&source, destination.service()) && intention.covers_port(Some(destination.port()))
        });

        let highest = matching.iter().map(|intention| intention.precedence()).max()?;
        matching.retain(|intention| intention.precedence() == highest);

        let permissions = matching.iter().flat_map(|intention| intention.permissions());
        let header_tests = permissions.flat_map(|permission| &permission.headers);
        let tested_headers = header_tests.map(|test| test.name.to_ascii_lowercase()).collect();

        Some(Self {
            intentions: matching.into_iter().cloned().collect(),
            client: client.clone(),
            destination: destination.clone(),
            default,
            tested_headers,
        })
    }

    pub fn intentions(&self) -> &[Intention] {
        &self.intentions
    }

    pub const fn default_policy(&self) -> DefaultPolicy {
        self.default
    }

    pub const fn tested_headers(&self) -> &BTreeSet<String> {
        &self.tested_headers
    }

    /// Evaluates a request that has no verified JWT.
    pub fn check(&self, request: &Request) -> Result<(), RequestDenial> {
        // Evaluating the intention without claims would skip a `deny` rule that tests a claim.
        if let Some(intention) = self.intentions.iter().find(|intention| intention.mentions_jwt()) {
            return Err(RequestDenial::Jwt { intention: intention.to_string() });
        }

        let source = self.client.source().ok_or_else(|| RequestDenial::NoSource { client: self.client.to_string() })?;
        let target = Target { service: self.destination.service(), port: Some(self.destination.port()) };
        let decision = decide(&self.intentions, &source, target, Some(request), self.default);
        if decision.is_allowed {
            return Ok(());
        }
        Err(RequestDenial::Rule { reason: decision.reason(), detail: decision.detail() })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::{
        access::intention::{
            Action, Effect, Party, Permission,
            claims::VerifiedClaims,
            permission::{JwtRequirement, PathTest},
        },
        id::Revision,
        spiffe::Name,
        time::Timestamp,
    };

    fn permission(action: Action, has_jwt: bool) -> Permission {
        let jwt = has_jwt.then(|| JwtRequirement { providers: Vec::new() });
        Permission { action, path: PathTest::Any, headers: Vec::new(), methods: Vec::new(), jwt }
    }

    fn intention(source: &str, permissions: Vec<Permission>) -> Intention {
        Intention {
            destination: Party::parse("destination", "web").unwrap(),
            source: Party::parse("source", source).unwrap(),
            effect: Effect::Permissions(permissions),
            jwt: None,
            description: String::new(),
            meta: BTreeMap::new(),
            legacy_id: None,
            created_at: Timestamp::EPOCH,
            updated_at: Timestamp::EPOCH,
            created: Revision(1),
            modified: Revision(1),
        }
    }

    fn check(intentions: &[Intention]) -> Option<Result<(), RequestDenial>> {
        let client = ClientId::parse("spiffe://a.test/ns/default/dc/dc1/svc/api", &"a.test".parse().unwrap()).unwrap();
        let web = ServicePort::new(&Name::parse("service", "web").unwrap(), 80.try_into().unwrap());

        let rules = RequestRules::new(intentions, &client, &web, DefaultPolicy::Intentions(Action::Allow))?;
        Some(rules.check(&Request::new("GET", "/", [], VerifiedClaims::default())))
    }

    #[test]
    fn a_jwt_denies_every_request_only_in_the_deciding_intention() {
        let allow = || vec![permission(Action::Allow, false)];
        let deny_claim = || vec![permission(Action::Deny, true), permission(Action::Allow, false)];

        let decided_by_jwt = check(&[intention("api", deny_claim()), intention("*", allow())]);
        assert!(matches!(decided_by_jwt, Some(Err(RequestDenial::Jwt { .. }))));
        assert_eq!(check(&[intention("api", allow()), intention("*", deny_claim())]), Some(Ok(())));
    }

    #[test]
    fn the_intentions_of_other_clients_are_no_rules() {
        assert_eq!(check(&[intention("batch", vec![permission(Action::Allow, false)])]), None);
    }
}
