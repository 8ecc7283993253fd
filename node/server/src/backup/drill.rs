//! Issues and verifies the test certificate of a recovery drill. It contacts no peer and no CA provider.

use carrack_authority::{
    State,
    issuance::leaf::{LeafIssuer, LeafProfile},
    key::{Der, KeyKind},
    roots::root::{BUILTIN, Root},
    spiffe::Identity,
    x509::{
        CertificateFacts, CsrLimits, RequestedName, Usage, VerifiedCsr, VerifiedIssuerCsr, build_csr, verify_chain,
        verify_server_chain,
    },
};
use carrack_base::keys::secret::KeyFactory;
use carrack_integrations::provider::{CaProvider, IssuerToSign};
use carrack_keys::serial::random_serial;

use super::recover::RecoveredServer;
use crate::reconciler::StepError;

/// The service for which a drill issues its certificate.
const SERVICE: &str = "carrack-drill";

/// The certificate that a drill issued. Its private key is discarded.
#[derive(Clone, Debug)]
pub struct TestCertificate {
    /// The SPIFFE ID in the certificate.
    pub identity: String,
    /// The certificate, followed by its issuer if it is a leaf.
    pub chain: Vec<Der>,
    /// Whether the certificate is a leaf under the mesh CA's active root. Otherwise, the backup does not contain that
    /// root's key, and this is the recovered server's own certificate.
    pub is_leaf: bool,
}

/// Issues a certificate with the keys that `server` can decrypt from the recovered `state`.
pub async fn issue_test_certificate(
    server: &RecoveredServer<'_>,
    state: &State,
    key_factory: &dyn KeyFactory,
) -> Result<TestCertificate, StepError> {
    let mesh_root = state.roots().mesh().active().filter(|root| root.material.provider == BUILTIN);
    if let Some(root) = mesh_root.filter(|_| state.cluster().primary().is_none()) {
        return issue_leaf(server, state, root, key_factory).await;
    }

    let root = state.roots().server().active().ok_or("the server CA has no root")?;
    let certificate = state.cluster().member(server.identity.node).and_then(|member| member.certificate.as_ref());
    let certificate = &certificate.ok_or("the recovered server has no certificate")?.certificate;
    let id = verify_server_chain(
        certificate.as_bytes(),
        &[],
        &[root.material.certificate.as_bytes()],
        server.now,
        Usage::Server,
    )?;
    Ok(TestCertificate { identity: id.to_string(), chain: vec![certificate.clone()], is_leaf: false })
}

async fn issue_leaf(
    server: &RecoveredServer<'_>,
    state: &State,
    root: &Root,
    key_factory: &dyn KeyFactory,
) -> Result<TestCertificate, StepError> {
    let identity = server.identity;
    let now = server.now;
    let ttl = state.roots().ca_config().config.leaf_ttl;
    let new_signer = || key_factory.generate(KeyKind::EcP256).and_then(|key| key_factory.signer(&key));

    let issuer_key = new_signer()?;
    let csr = build_csr(&*issuer_key, &RequestedName::Issuer(&identity.trust_domain))?;
    let csr = VerifiedIssuerCsr::verify(csr.as_bytes(), &CsrLimits::default())?;
    let datacenter = identity.datacenter.clone();
    let serial = random_serial(server.entropy);
    let to_sign = IssuerToSign { csr, datacenter: datacenter.clone(), server: identity.name.clone(), now, ttl, serial };
    let issuer = server.keys.for_recovery().sign_issuer(root, to_sign).await?.der;

    let root = root.material.certificate.as_bytes();
    let facts = CertificateFacts::read(root)?;
    let leaf_issuer = LeafIssuer::new(issuer.clone(), &facts, issuer_key, identity.trust_domain.clone(), datacenter)?;
    let id = format!("spiffe://{}/ns/default/dc/{}/svc/{SERVICE}", identity.trust_domain, identity.datacenter);
    let csr = &VerifiedCsr::for_local_key(&*new_signer()?, Identity::Spiffe(id.parse()?));
    let leaf =
        leaf_issuer.sign(&LeafProfile { csr, serial: random_serial(server.entropy), now, clocks: now, ttl })?.der;

    let id = verify_chain(leaf.as_bytes(), &[issuer.as_bytes()], &[root], now, Usage::Client)?;
    Ok(TestCertificate { identity: id.to_string(), chain: vec![leaf, issuer], is_leaf: true })
}
