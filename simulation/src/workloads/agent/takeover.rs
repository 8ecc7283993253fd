//! The workload on an agent's host in runs where a lost datacenter is recovered or replaced. Like a proxy, it keeps
//! using its last certificate while the agent cannot provide a new one.

use std::time::Duration;

use carrack_authority::x509::pem;
use tokio::time::{Instant, sleep};

use super::{AgentWorker, RESPONSE_TIMEOUT};
use crate::invariants::revocation::agents_list_revoked_leaves;

const POLL_INTERVAL: Duration = Duration::from_millis(700);

pub(super) async fn keep_certificate(mut worker: AgentWorker) {
    let token = worker.shared.workload_record().service_tokens.get("service-0").cloned();
    worker.client.set_token(token);
    loop {
        let response = worker.fetch("/v1/agent/connect/ca/leaf/service-0").await;
        if let Some(leaf) = response.ok().filter(|response| response.is_success()).map(|response| response.json()) {
            let chain = pem::decode_certificates(leaf["CertPEM"].as_str().unwrap_or_default());
            let chain = chain.expect("the agent returned a chain that is not valid PEM");
            worker.shared.workload_record().takeover.certificates.insert(worker.agent.host.clone(), chain);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Polls the list that `authorize` uses. An HTTP request would need a token, which a takeover may lose.
pub(super) async fn watch_revoked_leaves(worker: AgentWorker) {
    let AgentWorker { shared, agent, .. } = worker;
    let Some(caches) = agent.caches() else { return };

    // The previous process may have crashed before it stored its latest list.
    shared.workload_record().takeover.revoked_at_agents.remove(&agent.host);

    loop {
        // A lookup fails while no server is reachable.
        if let Ok(listed) = caches.followed.revoked(Instant::now() + RESPONSE_TIMEOUT).await {
            agents_list_revoked_leaves::observe(&shared, &agent.host, &listed, caches.followed.now());
        }
        sleep(POLL_INTERVAL).await;
    }
}
