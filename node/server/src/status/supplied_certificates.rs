//! Monitors the expiry of the certificates and tokens that operators supply, which carrack cannot renew.

use carrack_authority::{
    State, WatchKey,
    access::login::KUBERNETES,
    id::Revision,
    key::Der,
    roots::root::{Ca, RootPhase},
    time::Timestamp,
};
use carrack_base::{
    jwt::document,
    telemetry::{
        expiry::{WatchedCertificate, validities, validity},
        labels::CertificateKind,
    },
};
use carrack_integrations::auth::kubernetes::settings::Settings;
use parking_lot::Mutex;
use serde_json::{Map, Value};

use crate::{context::ServerContext, service::login::LoginContext};

/// The supplied certificates in the replicated state. They are parsed again only when their records change.
#[derive(Default)]
pub(super) struct StoredCertificates(Mutex<(Vec<Revision>, Vec<WatchedCertificate>)>);

/// Returns the supplied certificates in the replicated state, which are the same on every server.
pub fn stored(context: &ServerContext, state: &State) -> Vec<WatchedCertificate> {
    let tables = [WatchKey::Roots(Ca::Mesh), WatchKey::FederatedBundles].map(|key| state.modified(&key));
    let revisions =
        Vec::from_iter(tables.into_iter().chain(state.access().logins().methods().map(|method| method.modified)));

    let mut cached = context.status.reports.stored_certificates.0.lock();
    if cached.0 != revisions {
        *cached = (revisions, parse_stored(&context.login, state));
    }
    cached.1.clone()
}

fn parse_stored(login: &LoginContext, state: &State) -> Vec<WatchedCertificate> {
    let sorted = |certificates: &[Der]| {
        let mut periods =
            Vec::from_iter(certificates.iter().filter_map(|certificate| validity(certificate.as_bytes())));
        periods.sort_by_key(|period| period.not_after);
        periods
    };
    let mut watched = Vec::new();

    for root in state.roots().mesh().bundle().iter().filter(|root| root.phase != RootPhase::Retired) {
        let first = sorted(&root.material.chain).first().copied();
        watched
            .extend(first.map(|period| WatchedCertificate::new(CertificateKind::RootChain, root.material.id, period)));
    }

    for bundle in state.federation().federated_bundles() {
        let last = document::read(&bundle.document).ok().and_then(|bundle| sorted(&bundle.roots).pop());
        watched
            .extend(last.map(|period| WatchedCertificate::new(CertificateKind::Partner, &bundle.trust_domain, period)));
    }

    for method in state.access().logins().methods() {
        let settings: Map<String, Value> = serde_json::from_str(&method.config).unwrap_or_default();
        let anchors = settings.values().filter_map(|value| validities(value.as_str()?).pop());
        let first = anchors.min_by_key(|period| period.not_after);
        watched.extend(first.map(|period| WatchedCertificate::new(CertificateKind::AuthMethod, &method.name, period)));

        // `status` reports settings that are unreadable.
        let settings = Settings::from_stored(&method.config).ok().filter(|_| method.kind == KUBERNETES);
        let expiry = settings.and_then(|settings| login.kubernetes.reviewer_token_expiry(&method.name, &settings));
        watched.extend(
            expiry.map(|expiry| WatchedCertificate::for_token(CertificateKind::ReviewerToken, &method.name, expiry)),
        );
    }
    watched
}

/// Returns the supplied certificates in this server's files. Only the leader monitors those of the CA provider.
pub(crate) fn local(context: &ServerContext) -> Vec<WatchedCertificate> {
    let https = context.https_certificate.as_ref().and_then(|https| https.identity.file_validity());
    let https = https.map(|period| WatchedCertificate::new(CertificateKind::Https, &context.identity.name, period));

    let is_leader = context.replica.subscribe().borrow().is_ready_leader();
    let provider = is_leader.then(|| context.provider_status.credentials());
    https.into_iter().chain(provider.into_iter().flatten()).collect()
}

/// Describes each certificate that an operator must replace now.
pub fn problems(certificates: &[WatchedCertificate], now: Timestamp) -> Vec<String> {
    let describe = |WatchedCertificate { kind, id, not_after, .. }: &WatchedCertificate| {
        let (subject, remedy) = match kind {
            CertificateKind::Https => {
                ("the chain in https.cert_file".into(), "replace it, and check that the server's log shows a reload")
            }
            CertificateKind::RootChain => {
                (format!("the company CA's chain above the root {id}"), "rotate to a root under a renewed chain")
            }
            CertificateKind::Partner => {
                (format!("the newest root of the trust domain {id}"), "obtain that trust domain's current bundle")
            }
            CertificateKind::AuthMethod => {
                (format!("the CA certificate of the auth method `{id}`"), "update the auth method")
            }
            _ => (format!("the certificate in the CA provider's {id}"), "replace that file on every server"),
        };
        format!("{subject} is valid only until {not_after}; {remedy}")
    };

    certificates.iter().filter(|certificate| certificate.needs_replacement(now)).map(describe).collect()
}
