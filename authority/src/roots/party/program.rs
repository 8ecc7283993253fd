//! The tenants of the programs without an agent. The same shares apply to the table of parties and to the table of CRL
//! subscribers. They limit only new programs, so a recorded one never loses its slot to another tenant.

use serde::{Deserialize, Serialize};

use crate::{
    access::acl::{AccessorId, Token},
    capacity::TenantCounts,
    outcome::Rejection,
    revocation::crl::subscriber::SubscriberId,
    spiffe::Name,
    time::Timestamp,
};

/// Maximum number of programs without an agent in a datacenter.
pub const PROGRAMS_MAX: usize = 100_000;
pub const PROGRAMS_PER_NAMESPACE_MAX: usize = 20_000;
pub const PROGRAMS_PER_SERVICE_MAX: usize = 10_000;
/// A whole fleet can share one token.
pub const PROGRAMS_PER_TOKEN_MAX: usize = 10_000;

/// The token with which a program reported its latest certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ProgramToken {
    pub accessor: AccessorId,
    /// A token that is missing before this time has been deleted.
    pub expires_at: Option<Timestamp>,
}

impl From<&Token> for ProgramToken {
    fn from(token: &Token) -> Self {
        Self { accessor: token.accessor, expires_at: token.expires_at }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Tenant {
    Token(AccessorId),
    Service(Name),
    Namespace(String),
    Datacenter,
}

impl Tenant {
    /// Returns the tenants that a program is charged to. An agent's subscriber has none.
    fn all_for(id: &SubscriberId, token: Option<ProgramToken>) -> Vec<Self> {
        let Some(service) = id.service() else { return Vec::new() };
        let namespace = Self::Namespace(service.namespace().into());

        let token = token.map(|token| Self::Token(token.accessor));
        token.into_iter().chain([Self::Service(service), namespace, Self::Datacenter]).collect()
    }

    const fn share(&self) -> (&'static str, usize) {
        match self {
            Self::Token(_) => ("of one token", PROGRAMS_PER_TOKEN_MAX),
            Self::Service(_) => ("of one service", PROGRAMS_PER_SERVICE_MAX),
            Self::Namespace(_) => ("of one namespace", PROGRAMS_PER_NAMESPACE_MAX),
            Self::Datacenter => ("without an agent", PROGRAMS_MAX),
        }
    }
}

/// The number of programs that each tenant has in one table.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProgramCounts(TenantCounts<Tenant>);

impl ProgramCounts {
    pub(crate) fn total(&self) -> usize {
        self.0.get(&Tenant::Datacenter)
    }

    pub(crate) fn add(&mut self, id: &SubscriberId, token: Option<ProgramToken>) {
        Tenant::all_for(id, token).into_iter().for_each(|tenant| self.0.increment(tenant));
    }

    pub(crate) fn remove(&mut self, id: &SubscriberId, token: Option<ProgramToken>) {
        Tenant::all_for(id, token).into_iter().for_each(|tenant| self.0.decrement(tenant));
    }

    /// Checks that a new program fits into the shares of all its tenants. `noun` names the table's records.
    pub(crate) fn check(&self, noun: &str, id: &SubscriberId, token: Option<ProgramToken>) -> Result<(), Rejection> {
        for tenant in Tenant::all_for(id, token) {
            let (scope, limit) = tenant.share();
            if self.0.get(&tenant) >= limit {
                return Err(Rejection::LimitReached { what: format!("{noun} {scope}"), limit: limit as u64 });
            }
        }
        Ok(())
    }
}
