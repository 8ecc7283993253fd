//! Decides whether an instance may be stored. The agent has checked the token too, but a compromised agent must not be
//! able to register services for which it has no token.

use std::time::Duration;

use carrack_authority::{
    Rejection, State,
    catalog::{Definition, Instance, InvalidInstance},
    id::Digest,
    spiffe::Name,
    time::Timestamp,
};

use crate::issuance::service::TOKEN_IS_STALE;

/// The remedy for every refusal, if the instance is no longer needed.
const DEREGISTRATION_ADVICE: &str =
    "to deregister the instance, stop its proxy, or send PUT /v1/agent/service/deregister/ID?ns=NAMESPACE to its agent";

/// Maximum number of a pod agent's instances. They fit into one page of a report.
pub(super) const POD_INSTANCES_MAX: usize = 8;

/// The reason why one instance of a report is not stored.
#[derive(Debug, thiserror::Error)]
pub enum InstanceRefusal {
    #[error("the namespace `{0}` is deleted; stop the proxy that registers this instance")]
    NamespaceDeleted(Name),
    #[error(
        "the registering token does not exist or has expired; register the instance again with a valid token; \
         {DEREGISTRATION_ADVICE}"
    )]
    UnknownToken,
    #[error("the registering token is global, and {TOKEN_IS_STALE}; {DEREGISTRATION_ADVICE}")]
    StaleToken,
    #[error("the registering token lacks service:write on `{0}`; grant that permission; {DEREGISTRATION_ADVICE}")]
    NotPermitted(Name),
    #[error(
        "the ID belongs to an instance of `{0}`, on which the registering token lacks service:write; deregister the \
         ID, and use another one"
    )]
    ReplacementNotPermitted(Name),
    #[error(
        "it does not accept connections on port {0} of its node's address, although it does on loopback; make it listen \
         on that address, or register it with another one"
    )]
    NoUsableAddress(u16),
    #[error("a pod agent may register at most {POD_INSTANCES_MAX} instances, and a proxy needs two; stop one")]
    PodLimit,
    #[error("{0}; {DEREGISTRATION_ADVICE}")]
    Invalid(#[from] InvalidInstance),
    #[error("{0}; {DEREGISTRATION_ADVICE}")]
    Rejected(#[from] Rejection),
}

/// The checks that precede the proposal of an instance.
pub(super) trait RegistrationCheck {
    /// Checks that the token with this secret may register `definition`, and may delete `replaced`.
    fn authorize(
        &self,
        secret: Option<&Digest>,
        definition: &Definition,
        replaced: Option<&Definition>,
    ) -> Result<(), InstanceRefusal>;

    /// Checks that the state machine would accept the instance, so that a known refusal costs no Raft write.
    fn admit(&self, instance: &Instance) -> Result<(), InstanceRefusal>;
}

/// Checks the instances of one node against the replicated state.
pub(super) struct StateCheck<'a> {
    pub(super) state: &'a State,
    pub(super) node: &'a Name,
    pub(super) now: Timestamp,
    pub(super) token_staleness_max: Option<Duration>,
}

impl RegistrationCheck for StateCheck<'_> {
    fn authorize(
        &self,
        secret: Option<&Digest>,
        definition: &Definition,
        replaced: Option<&Definition>,
    ) -> Result<(), InstanceRefusal> {
        // The deletion of a namespace includes its tokens, so the next check would hide this cause.
        if self.state.access().is_namespace_deleted(definition.service.namespace()) {
            return Err(InstanceRefusal::NamespaceDeleted(definition.service.to_namespace()));
        }

        let token = secret.and_then(|secret| self.state.access().acl().token_by_secret(secret, self.now));
        let token = token.ok_or(InstanceRefusal::UnknownToken)?;
        if self.state.is_stale(token, self.now, self.token_staleness_max) {
            return Err(InstanceRefusal::StaleToken);
        }

        let authorizer = self.state.authorizer(token);
        definition.check_permission(&authorizer).map_err(|service| InstanceRefusal::NotPermitted(service.clone()))?;

        let replacement = replaced.map_or(Ok(()), |replaced| replaced.check_permission(&authorizer));
        replacement.map_err(|service| InstanceRefusal::ReplacementNotPermitted(service.clone()))
    }

    fn admit(&self, instance: &Instance) -> Result<(), InstanceRefusal> {
        instance.validate()?;
        Ok(self.state.check_instance(self.node, &instance.definition)?)
    }
}
