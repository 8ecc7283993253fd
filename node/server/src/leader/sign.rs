//! Signs the pending requests in the replicated state. The server CA signs server certificates, and the mesh CA's
//! provider signs issuers.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    Command, State, WatchKey,
    cluster::member::ServerCertificate,
    issuance::issuer::SignedIssuer,
    plan::{
        renew::RECHECK_INTERVAL,
        sign::{SignIssuer, SignServerCertificate, issuers, server_certificates},
    },
    roots::root::Ca,
    x509::csr::{CsrLimits, VerifiedIssuerCsr, VerifiedServerCsr},
};
use carrack_integrations::provider::{IssuerToSign, Providers, builtin::ServerToSign};
use carrack_keys::serial::random_serial;
use carrack_ports::Entropy;
use carrack_raft::{AppliedState, Replica};
use futures::future::{BoxFuture, FutureExt};

use crate::{
    keys::ServerCaKey,
    reconciler::{ItemFailures, Step, StepError, Task, TaskScope, propose},
};

/// The lifetime of a server certificate. It is renewed after half of this time.
pub const SERVER_CERTIFICATE_TTL: Duration = Duration::from_secs(30 * 86_400);

/// The leader task that signs the servers' certificate and issuer requests.
pub struct SignTask {
    pub replica: Replica,
    pub entropy: Arc<dyn Entropy>,
    pub server_ca: ServerCaKey,
    pub providers: Providers,
    pub server_certificate_ttl: Duration,
}

impl Task for SignTask {
    fn name(&self) -> &'static str {
        "sign the servers' pending CSRs"
    }

    fn scope(&self) -> TaskScope {
        TaskScope::OnLeader
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::Members, WatchKey::Issuers, WatchKey::Roots(Ca::Mesh), WatchKey::Roots(Ca::Server)]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move { self.sign_all(&observed.state).await }.boxed()
    }
}

impl SignTask {
    /// Signs every pending request. A request that fails does not block the others.
    async fn sign_all(&self, state: &State) -> Result<Step, StepError> {
        let certificates = server_certificates(state);
        let issuers = issuers(state);
        if certificates.is_empty() && issuers.is_empty() {
            return Ok(Step::Idle(RECHECK_INTERVAL));
        }

        let mut failures = ItemFailures::default();
        for request in certificates {
            let item = format!("the server certificate of {}", request.member.name);
            failures.check(item, self.sign_server(state, request).await);
        }
        for request in issuers {
            let item = format!("the issuer certificate of {}", request.member.name);
            failures.check(item, self.sign_issuer(state, request).await);
        }
        failures.into_result(Step::Acted)
    }

    async fn sign_server(&self, state: &State, pending: SignServerCertificate) -> Result<(), StepError> {
        let cluster = state.cluster().identity().ok_or("the datacenter is not initialized yet")?;
        let csr = VerifiedServerCsr::verify_with_names(pending.request.csr.as_bytes(), &CsrLimits::default())?;

        let to_sign = ServerToSign {
            csr,
            cluster,
            member: &pending.member,
            now: self.replica.cluster_time(),
            ttl: self.server_certificate_ttl,
            serial: random_serial(&*self.entropy),
        };
        let signed = self.server_ca.sign_server(&pending.root, &to_sign)?;

        let certificate = ServerCertificate {
            certificate: signed.der,
            public_key: pending.request.public_key,
            root: pending.root.material.id,
            not_before: signed.facts.not_before,
            not_after: signed.facts.not_after,
        };
        let node = pending.member.node;
        let expected = pending.request.revision;
        propose(&self.replica, Command::RecordServerCertificate { node, expected, certificate }).await?;
        Ok(())
    }

    async fn sign_issuer(&self, state: &State, pending: SignIssuer) -> Result<(), StepError> {
        let cluster = state.cluster().identity().ok_or("the datacenter is not initialized yet")?;
        let csr = VerifiedIssuerCsr::verify(pending.request.csr.as_bytes(), &CsrLimits::default())?;
        if *csr.trust_domain() != cluster.trust_domain {
            let theirs = csr.trust_domain();
            let ours = &cluster.trust_domain;
            return Err(format!(
                "the issuer CSR is for the trust domain {theirs}, but this cluster's trust domain is {ours}"
            )
            .into());
        }

        let ttl = state.roots().ca_config().config.intermediate_ttl;
        let (now, ttl) = state.cluster().clock().ca_validity(self.replica.cluster_time(), ttl);
        let to_sign = IssuerToSign {
            csr,
            datacenter: cluster.datacenter.clone(),
            server: pending.member.name.clone(),
            now,
            ttl,
            serial: random_serial(&*self.entropy),
        };
        let signed = self.providers.for_root(state, &pending.root)?.sign_issuer(&pending.root, to_sign).await?;

        let issuer = SignedIssuer {
            node: pending.request.node,
            expected: pending.request.revision,
            certificate: signed.der,
            not_before: signed.facts.not_before,
            not_after: signed.facts.not_after,
        };
        propose(&self.replica, Command::RecordIssuer(issuer)).await?;
        Ok(())
    }
}
