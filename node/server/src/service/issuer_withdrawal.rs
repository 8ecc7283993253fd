//! Withdraws an issuer whose key is not compromised, once its certificates have been renewed. Runs in the primary.

use carrack_authority::{Command, State, id::KeyId};
use carrack_base::log;
use carrack_client::ca::{IssuerWithdrawalRequest, IssuerWithdrawalResponse, RevokedLeaf};

use super::{ServiceError, Session, compromise::exposure::key_id};
use crate::federation::leaf_revocations::{FoundLeaf, LeafOwner, LeafSelector};

/// Maximum number of certificates that a response lists.
const LISTED_MAX: usize = 100;

/// Drains an issuer, and withdraws it if none of its certificates is in use. The client repeats the request until then.
pub async fn withdraw(
    session: &dyn Session,
    request: IssuerWithdrawalRequest,
) -> Result<IssuerWithdrawalResponse, ServiceError> {
    let id = key_id("IssuerID", &request.issuer_id)?;
    let view = session.committed_view().await?;
    view.state().require_issuer_withdrawals()?;

    if view.state().revocation().rejects_issuer(&id) {
        return Ok(IssuerWithdrawalResponse { withdrawn: true, ..IssuerWithdrawalResponse::default() });
    }
    let issuer = view.state().describe_issuer(&id).ok_or_else(|| {
        ServiceError::NotFound(format!(
            "no unexpired issuer under a root in the trust bundle has the ID {id}; `carrack status` lists the issuers"
        ))
    })?;

    let mut applied = view.applied;
    if !applied.state.revocation().is_issuer_drained(&id) {
        let drained = session.propose(Command::DrainIssuer(issuer)).await?;
        applied = session.latest_state_after(drained.index).await;
    }

    let mut response = find_certificates_in_use(session, &applied.state, id).await;
    response.withdrawn = request.force || (response.in_use_count == 0 && response.unknown_reason.is_none());

    if response.withdrawn {
        let withdrawn = session.propose(Command::WithdrawIssuer(issuer)).await?;
        session.latest_state_after(withdrawn.index).await;
        log::warn!(issuer = %id, in_use = response.in_use_count, "an operator has withdrawn an issuer");
    }
    Ok(response)
}

/// Searches the issuance log of the issuer's datacenter.
async fn find_certificates_in_use(session: &dyn Session, state: &State, id: KeyId) -> IssuerWithdrawalResponse {
    let selector = LeafSelector { owner: LeafOwner::DrainedIssuer(id), namespace: None };
    let secondary =
        state.issuance().remote_issuer(&id).and_then(|issuer| state.federation().datacenter(&issuer.datacenter));

    let Some(secondary) = secondary else {
        return describe(selector.search(state, session.now()), selector.incomplete_reason(state).map(str::to_owned));
    };

    match selector.search_in(&session.server().federation.wan, secondary).await {
        Ok(leaves) => describe(leaves, None),
        Err(error) => describe(Vec::new(), Some(format!("datacenter {} was not searched: {error}", secondary.name))),
    }
}

fn describe(in_use: Vec<FoundLeaf>, unknown_reason: Option<String>) -> IssuerWithdrawalResponse {
    IssuerWithdrawalResponse {
        withdrawn: false,
        in_use_count: in_use.len() as u64,
        in_use: in_use.into_iter().take(LISTED_MAX).map(RevokedLeaf::from).collect(),
        unknown_reason,
    }
}
