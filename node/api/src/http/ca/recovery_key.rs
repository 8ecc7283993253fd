//! `/v1/carrack/ca/recovery-key`: shows and replaces the recovery recipients of this datacenter.

use std::{collections::BTreeSet, time::Duration};

use carrack_authority::{
    Command, State,
    plan::{seal::sealed_records, server_ca::lacks_succession_key},
};
use carrack_base::{keys::recipient::Recipient, log};
use carrack_client::backup::{RecoveryKeyRequest, RecoveryKeyResponse};
use carrack_http::{error::HttpError, response::Reply};
use carrack_server::service::login::method_secret::MethodSecret;
use tokio::time::{Instant, sleep};

use crate::http::request::context::RequestContext;

/// How long a replacement waits for the leader to reseal the secrets.
const RESEAL_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// `GET /v1/carrack/ca/recovery-key`
pub(crate) async fn read(request: RequestContext) -> Reply<RecoveryKeyResponse> {
    let view = request.view().await?;
    Ok(request.json(&describe(view.state()))?.with_freshness(view.freshness))
}

/// `PUT /v1/carrack/ca/recovery-key`
pub(crate) async fn replace(request: RequestContext, body: RecoveryKeyRequest) -> Reply<RecoveryKeyResponse> {
    let parse = |text: &String| text.trim().parse::<Recipient>().map(|recipient| recipient.to_string());
    let recipients = body.recipients.iter().map(parse).collect::<Result<BTreeSet<_>, _>>();
    let recipients = recipients.map_err(|error| HttpError::BadRequest(error.to_string()))?;

    let view = request.committed_view().await?;
    let listed = Vec::from_iter(recipients.iter().cloned()).join(", ");
    request.propose(Command::SetRecoveryRecipients { recipients }).await?;
    let accessor = view.caller.accessor().map(log::display);
    log::warn!(accessor, recipients = listed, "an operator replaced the recovery recipients");

    let deadline = Instant::now() + RESEAL_TIMEOUT;
    loop {
        let response = describe(request.committed_view().await?.state());
        if response.pending.is_empty() || Instant::now() >= deadline {
            return request.json(&response);
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn describe(state: &State) -> RecoveryKeyResponse {
    let current = state.cluster().identity().and_then(|cluster| cluster.recovery.as_ref());
    let keys = sealed_records(state).filter(|record| record.key().is_some_and(|key| key.recovery.as_ref() != current));

    let recipients = state.cluster().reviewer_token_recipients();
    let outdated = MethodSecret::all(state).filter(|secret| !secret.sealed.is_for(&recipients));
    let method_secrets = outdated.map(|secret| secret.describe());

    let succession_key = lacks_succession_key(state).then(|| "the succession key".to_owned());
    RecoveryKeyResponse {
        recipients: state.cluster().recovery_recipients().map(str::to_owned).collect(),
        pending: keys.map(|record| record.to_string()).chain(method_secrets).chain(succession_key).collect(),
    }
}
