//! Guards every request that changes the root from a classical key to ML-DSA, which many verifiers cannot read.

use carrack_authority::{
    State,
    key::KeyKind,
    roots::{root::NewRoot, rotation::RootSource},
    x509::CertificateFacts,
};
use carrack_client::warning::{Warning, WarningCode};

use super::{Mode, active_root};
use crate::{
    service::{ServiceError, Session},
    status::reports::post_quantum::readiness,
};

/// The query parameter that confirms the change.
pub const CONFIRMATION: &str = "allow-post-quantum";
/// The number of this datacenter's certificates that one request examines.
const RECORDS_MAX: usize = 250_000;

/// A summary of the table in docs/reference/ml-dsa.md.
const COMPATIBILITY: [&str; 3] = [
    "TLS with an ML-DSA root fails in OpenSSL 3.0 (also under nginx, Python and Node.js), GnuTLS 3.7, Go 1.26, Java 25 \
     and Linkerd. The cross-signed certificate does not help them.",
    "It works in `carrack proxy`, OpenSSL 3.5 and Envoy 1.40, which needs a setting for ML-DSA leaf keys. See \
     docs/operations/post-quantum.md.",
    "The server CA, JWT-SVIDs and the sealing of the root key stay classical. Leaf keys change only with \
     `leaf_key_type` or `--key`.",
];

/// Returns the warning for a cross-signed rotation from an ML-DSA root to a classical one. It needs no confirmation,
/// because every program that works under the ML-DSA root keeps working.
fn cross_signing_warning(active: &NewRoot, next: &RootSource, is_cross_signed: bool) -> Option<Warning> {
    let message = "New chains contain a cross-signed certificate with an ML-DSA signature, so programs with OpenSSL 3.0 \
                   cannot load them. To avoid that, rotate without cross-signing, or rotate a second time.";
    let applies = is_cross_signed && has_ml_dsa(active) && !next.key_kind().is_post_quantum();
    applies.then(|| Warning::new(WarningCode::PostQuantumCrossSignature, message))
}

/// Returns whether the root, or a CA above it, has an ML-DSA key.
fn has_ml_dsa(root: &NewRoot) -> bool {
    let mut parents = root.chain.iter().flat_map(|parent| CertificateFacts::read(parent.as_bytes()));
    root.key_kind.is_post_quantum() || parents.any(|parent| parent.public_key.kind.is_post_quantum())
}

/// Fails for an ML-DSA key, which no external provider can hold.
pub fn check_external_key(provider: &str, kind: KeyKind) -> Result<(), ServiceError> {
    if !kind.is_post_quantum() {
        return Ok(());
    }
    Err(ServiceError::Invalid(format!(
        "carrack's CA provider `{provider}` does not support {kind} keys; choose a classical key type, because only \
         the built-in provider `consul` can hold an ML-DSA root"
    )))
}

/// Checks a rotation to `next`, and returns its warnings. Carrying out a rotation that introduces ML-DSA needs
/// the operator's confirmation.
pub(super) fn review(
    session: &dyn Session,
    state: &State,
    next: &RootSource,
    is_cross_signed: bool,
    mode: Mode,
) -> Result<Vec<Warning>, ServiceError> {
    let is_post_quantum = match next {
        RootSource::Supplied(root) => has_ml_dsa(root),
        RootSource::Generated { provider, key_kind } => {
            state
                .roots()
                .external_provider(provider)
                .map_or(Ok(()), |provider| check_external_key(&provider.kind, *key_kind))?;
            key_kind.is_post_quantum()
        }
    };
    let active = &active_root(state)?.material;
    if !is_post_quantum || has_ml_dsa(active) {
        return Ok(Vec::from_iter(cross_signing_warning(active, next, is_cross_signed)));
    }

    state.cluster().require_primary("the mesh CA's roots")?;

    let mut warnings = Vec::from(COMPATIBILITY.map(String::from));
    warnings.extend(consumers(session, state)?);
    warnings.extend((mode == Mode::Plan).then(|| "This rotation needs confirmation with `--yes`.".into()));
    if mode != (Mode::Apply { allows_post_quantum: false }) {
        return Ok(warnings.into_iter().map(|message| Warning::new(WarningCode::PostQuantumRoot, message)).collect());
    }

    Err(ServiceError::Invalid(format!(
        "nothing was changed: an ML-DSA root needs confirmation with `--yes` (in the API, `?{CONFIRMATION}=true`)\n{}",
        warnings.join("\n")
    )))
}

/// Lists the known consumers of all datacenters. Fails unless every secondary has reported its own.
fn consumers(session: &dyn Session, state: &State) -> Result<Vec<String>, ServiceError> {
    let context = session.server();
    let mut consumers = Vec::new();

    let partners = Vec::from_iter(state.federation().federated_bundles().map(|bundle| bundle.trust_domain.to_string()));
    if !partners.is_empty() || state.roots().longest_refresh_hint().or(context.settings.polled_refresh_hint).is_some() {
        let names = if partners.is_empty() { "that poll the bundle endpoint".into() } else { partners.join(", ") };
        consumers.push(format!(
            "May break: the federated partners {names}. go-spiffe rejects the whole SPIFFE bundle as soon as the root \
             is published."
        ));
    }

    let own = (&context.identity.datacenter, Some(readiness(&context.login, state, RECORDS_MAX)));
    let others = state.federation().datacenters().map(|other| {
        (&other.name, context.status.reports.current(other, session.now()).and_then(|report| report.post_quantum))
    });
    for (name, report) in [own].into_iter().chain(others) {
        let report = report.ok_or_else(|| {
            ServiceError::Conflict(format!(
                "datacenter {name} has not reported within the last minute which of its consumers an ML-DSA root may \
                 break; check `carrack federation show`, and retry"
            ))
        })?;
        consumers.extend(report.consumers.iter().map(|consumer| format!("May break in {name}: {consumer}.")));
    }
    Ok(consumers)
}
