//! Invariant: every running server issues certificates and JWT-SVIDs, however long an agent, a CRL subscriber or a
//! secondary is absent. After a restart or the revocation of its issuer, a server has one minute to resume.

use std::time::Duration;

use carrack_authority::x509::pem;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::{
    workloads::{PendingLeafRequest, StatusClient},
    world::shared::Violation,
};

const NAME: &str = "issuance_survives_absence";

/// A new issuer or JWT key waits 30 s for other parties. The rest allows for an election and for retries.
const OUTAGE_MAX: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Requests each type of credential from each server of every datacenter that the operator has not stopped.
pub(crate) async fn check(client: &mut StatusClient) -> Result<(), Violation> {
    let shared = client.shared.clone();
    let deadline = Instant::now() + OUTAGE_MAX;

    for server in shared.servers.values().filter(|server| server.belongs()) {
        let csr = PendingLeafRequest::with_numbered_key(&shared, server.datacenter, "probe", 0).csr();
        let requests = [
            ("/v1/carrack/sign", json!({"Csr": pem::encode(pem::CERTIFICATE_REQUEST, &csr)})),
            ("/v1/carrack/jwt-svid", json!({"Service": "probe", "Audience": ["simulation"]})),
        ];

        for (path, body) in requests {
            while let Err(error) = client.call(&server.host, "PUT", path, Some(body.clone())).await {
                if Instant::now() > deadline {
                    let text =
                        format!("{} still refuses {path} after {} s: {error}", server.host, OUTAGE_MAX.as_secs());
                    return Err(Violation { invariant: NAME.into(), text });
                }
                sleep(RETRY_DELAY).await;
            }
        }
    }

    Ok(())
}
