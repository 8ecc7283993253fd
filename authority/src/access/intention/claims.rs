//! The claims of verified JWTs. Verification happens elsewhere: a provider's claims are present only if that provider
//! verified the token.

use std::collections::BTreeMap;

use super::permission::{ClaimTest, JwtProvider, JwtRequirement};

/// A value in a JWT's payload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Claim {
    Text(String),
    List(Vec<Claim>),
    Object(BTreeMap<String, Claim>),
    /// A value that no requirement can match: a number, a boolean or null.
    Other,
}

/// The payloads of verified JWTs, by provider name.
pub type VerifiedClaims = BTreeMap<String, Claim>;

impl JwtRequirement {
    /// Returns whether all required claims of at least one provider are present.
    pub(super) fn is_met_by(&self, claims: &VerifiedClaims) -> bool {
        self.providers.iter().any(|provider| provider.is_met_by(claims))
    }
}

impl JwtProvider {
    fn is_met_by(&self, claims: &VerifiedClaims) -> bool {
        claims.get(&self.name).is_some_and(|payload| self.claims.iter().all(|test| test.is_met_by(payload)))
    }
}

impl ClaimTest {
    fn is_met_by(&self, payload: &Claim) -> bool {
        let found = self.path.iter().try_fold(payload, |parent, name| match parent {
            Claim::Object(members) => members.get(name),
            _ => None,
        });

        let is_match = |claim: &Claim| matches!(claim, Claim::Text(text) if *text == self.value);
        match found {
            Some(Claim::List(elements)) => elements.iter().any(is_match),
            Some(claim) => is_match(claim),
            None => false,
        }
    }
}
