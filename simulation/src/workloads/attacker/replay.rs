//! The attacker presents its stolen credentials to `authorize` on servers and agents, and reads the status of the
//! primary's leader. The invariants `revoked_stays_rejected` and `status_reports_revoked_trust` check the responses.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    id::Revision,
    x509::{CertificateFacts, pem},
};
use rand::seq::IndexedRandom;
use serde_json::json;
use tokio::time::sleep;

use super::stolen::Credential;
use crate::{
    client::{ApiRequest, ApiResponse, Client},
    invariants::{
        observations::{ClientEvent, Observation, Verdict},
        revocation::{revoked_root_is_denied, status_reports_revoked_trust::READ_INTERVAL},
    },
    random::Stream,
    workloads::{ATTACKER, RESPONSE_TIMEOUT, Worker, agent::AgentWorker},
    world::{PRIMARY, shared::RunContext},
};

/// The delay between two requests of each of the attacker's replay loops.
const INTERVAL: Duration = Duration::from_millis(700);

/// Presents stolen credentials to the servers of one datacenter.
pub(super) async fn present_to_servers(shared: Arc<RunContext>, datacenter: usize) {
    let mut worker = Worker::new(&shared, datacenter, ATTACKER, &format!("stolen credentials in {datacenter}"));
    loop {
        sleep(INTERVAL).await;
        let host = worker.any_server();
        let Some(context) = shared.servers[&host].context() else { continue };
        let revision = Revision(context.replica.state().state.index());
        let verifier = Verifier { host: &host, name: format!("server {host}"), datacenter, revision };
        verifier.present(&shared, &mut worker.client, &mut worker.random).await;
    }
}

/// Presents stolen credentials to the agent of this host.
pub(crate) async fn present_to_agent(mut worker: AgentWorker) {
    let shared = worker.shared.clone();
    let agent = worker.agent.clone();
    // An agent keeps its state in memory, so each process is a separate verifier.
    let name = format!("agent {} (incarnation {})", agent.host, agent.starts());

    loop {
        sleep(INTERVAL).await;
        let bundle = agent.caches().and_then(|caches| caches.followed.bundle()).filter(|_| !agent.is_asleep());
        let Some(revision) = bundle.map(|bundle| bundle.revision) else { continue };
        let verifier = Verifier { host: &agent.host, name: name.clone(), datacenter: agent.datacenter, revision };
        verifier.present(&shared, &mut worker.client, &mut worker.random).await;
    }
}

/// Reads the status of the primary's leader, once a root or issuer key has been revoked.
pub(super) async fn watch_status(shared: Arc<RunContext>) {
    let mut worker = Worker::new(&shared, PRIMARY, ATTACKER, "status");
    loop {
        sleep(READ_INTERVAL).await;
        let has_keys = !shared.workload_record().stolen.keys_revoked_at(u64::MAX).is_empty();
        let Some(host) = shared.oldest_leader(PRIMARY).filter(|_| has_keys) else { continue };
        let Some(index) = shared.servers[&host].context().map(|context| context.replica.state().state.index()) else {
            continue;
        };

        let request = ApiRequest { method: "GET", path: "/v1/carrack/status", body: None, within: RESPONSE_TIMEOUT };
        let Some(response) = worker.client.call(&host, request).await.ok().filter(ApiResponse::is_success) else {
            continue;
        };

        let status =
            serde_json::from_slice(&response.body).expect("failed to parse the response of /v1/carrack/status");
        shared.observe(Observation::Client(ClientEvent::StatusRead { index, status: Box::new(status) }));
    }
}

/// A server or an agent whose `authorize` endpoint the attacker calls with stolen credentials.
struct Verifier<'a> {
    host: &'a str,
    name: String,
    datacenter: usize,
    /// A lower bound on the revision of the verifier's state.
    revision: Revision,
}

impl Verifier<'_> {
    /// Presents one stolen credential, and reports the verdict to the invariants.
    async fn present(self, shared: &RunContext, client: &mut Client, random: &mut Stream) {
        let all = shared.workload_record().stolen.credentials();
        let (leaves, keys): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|credential| matches!(credential, Credential::Leaf(_)));
        let candidates = Vec::from_iter(leaves.choose(random).into_iter().chain(&keys).copied());
        let Some(credential) = candidates.choose(random).copied() else { return };
        let Some(presentation) = shared.workload_record().presentation(credential, shared.clock.now()) else { return };
        let chain = presentation.chains.choose(random).expect("the stolen credential has no certificate chain");
        let leaf = CertificateFacts::read(presentation.leaf.as_bytes()).expect("failed to parse the attacker's leaf");

        let certificates = pem::encode_certificates(std::iter::once(&presentation.leaf).chain(chain));
        let body = json!({"Target": "service-0", "ClientCertURI": leaf.uris[0], "ClientCert": certificates});
        client.set_token(shared.workload_record().service_tokens.get("service-0").cloned());
        let path = "/v1/agent/connect/authorize";
        let body = Some(body);
        let response =
            client.call(self.host, ApiRequest { method: "POST", path, body, within: RESPONSE_TIMEOUT }).await;
        let Some(response) = response.ok().filter(ApiResponse::is_success) else { return };

        let reason = response.json()["Reason"].as_str().unwrap_or_default().to_owned();
        let has_had_root =
            shared.workload_record().generations.was_published(self.datacenter, self.revision, &presentation.root);
        // If the credential has several chains, a chain other than the rejected one might still reach a trusted root.
        let is_untrusted =
            reason.ends_with("signed by an unknown CA") && has_had_root && presentation.chains.len() == 1;

        // A reason that cites an intention or the default policy means that the certificate itself was accepted.
        let verdict = if reason.starts_with("Matched ") || reason.starts_with("Default ") {
            Verdict::Accepted
        } else if reason.contains("is revoked") || is_untrusted {
            Verdict::Revoked
        } else {
            return;
        };

        let verifier = format!("`authorize` on {}", self.name);
        if matches!(verdict, Verdict::Accepted) {
            revoked_root_is_denied::check_acceptance(
                shared,
                &verifier,
                self.datacenter,
                self.revision,
                presentation.root,
            );
        }
        shared.observe(Observation::Client(ClientEvent::StolenCredentialChecked { verifier, credential, verdict }));
    }
}
