//! Withdraws an issuer whose key is not compromised, once its certificates have been renewed. Runs in the primary.

use carrack_authority::{
    Command, State,
    id::KeyId,
    issuance::issuer::{IssuerPhase, IssuerReference},
    plan::waits::{WaitKind, Waits},
    roots::party::PartyId,
};
use carrack_base::log;
use carrack_client::ca::{IssuerWithdrawalRequest, IssuerWithdrawalResponse, RevokedLeaf};
use carrack_proto::wan::WithdrawalProgress;

use super::{
    ServiceError, Session,
    compromise::{exposure::key_id, root_removal::GONE_HOLDERS_MAX},
};
use crate::{
    context::ServerContext,
    federation::leaf_revocations::{FoundLeaf, LeafOwner, LeafSelector},
    status::waits::descriptions::describe,
};

/// Maximum number of certificates that a response lists.
const LISTED_MAX: usize = 100;

/// Drains an issuer, and withdraws it if none of its certificates is in use. The client repeats the request until then.
pub async fn withdraw(
    session: &dyn Session,
    request: IssuerWithdrawalRequest,
) -> Result<IssuerWithdrawalResponse, ServiceError> {
    let mut applied = session.committed_view().await?.applied;
    let Some(issuer) = find_issuer(&applied.state, &request)? else { return Ok(already_withdrawn()) };

    if !applied.state.revocation().is_issuer_drained(&issuer.id) {
        let drained = session.propose(Command::DrainIssuer(issuer)).await?;
        applied = session.latest_state_after(drained.index).await;
    }

    let mut response = find_certificates_in_use(session.server(), &applied.state, issuer.id).await;
    response.withdrawn = request.force || (response.in_use_count == 0 && response.unknown_reason.is_none());
    if !response.withdrawn {
        return Ok(response);
    }

    let command = if request.force { Command::ForceIssuerWithdrawal(issuer) } else { Command::WithdrawIssuer(issuer) };
    let withdrawn = session.propose(command).await?;
    session.latest_state_after(withdrawn.index).await;

    log::warn!(issuer = %issuer.id, in_use = response.in_use_count, "an operator has withdrawn an issuer");
    Ok(response)
}

/// Reports what a withdrawal would wait for and cut off, without draining the issuer.
pub async fn plan(
    session: &dyn Session,
    request: IssuerWithdrawalRequest,
) -> Result<IssuerWithdrawalResponse, ServiceError> {
    let view = session.committed_view().await?;
    let Some(issuer) = find_issuer(view.state(), &request)? else { return Ok(already_withdrawn()) };

    Ok(find_certificates_in_use(session.server(), view.state(), issuer.id).await)
}

/// Returns `None` if verifiers already reject the issuer.
fn find_issuer(state: &State, request: &IssuerWithdrawalRequest) -> Result<Option<IssuerReference>, ServiceError> {
    let id = key_id("IssuerID", &request.issuer_id)?;

    if state.revocation().rejects_issuer(&id) {
        return Ok(None);
    }

    state.describe_issuer(&id).map(Some).ok_or_else(|| {
        ServiceError::NotFound(format!(
            "no unexpired issuer under a root in the trust bundle has the ID {id}; `carrack status --wide` lists the \
             issuers"
        ))
    })
}

fn already_withdrawn() -> IssuerWithdrawalResponse {
    IssuerWithdrawalResponse { withdrawn: true, ..IssuerWithdrawalResponse::default() }
}

/// Searches the issuance log of the issuer's datacenter.
async fn find_certificates_in_use(context: &ServerContext, state: &State, id: KeyId) -> IssuerWithdrawalResponse {
    let selector = LeafSelector { owner: LeafOwner::DrainedIssuer(id), namespace: None };
    let secondary =
        state.issuance().remote_issuer(&id).and_then(|issuer| state.federation().datacenter(&issuer.datacenter));

    let Some(secondary) = secondary else {
        return response(selector.search(state, context.now()), local_progress(context, state, id));
    };

    let name = &secondary.name;
    match selector.search_in(&context.federation.wan, secondary).await {
        Ok((leaves, mut progress)) => {
            progress.unknown_reason = progress.unknown_reason.map(|reason| format!("in datacenter {name}, {reason}"));
            progress.gone_holders.iter_mut().for_each(|holder| *holder = format!("{holder} in datacenter {name}"));
            response(leaves, progress)
        }
        Err(error) => IssuerWithdrawalResponse {
            unknown_reason: Some(format!("datacenter {name} was not searched: {error}")),
            ..IssuerWithdrawalResponse::default()
        },
    }
}

/// Describes what the withdrawal of one of this datacenter's issuers waits for.
pub(crate) fn local_progress(context: &ServerContext, state: &State, id: KeyId) -> WithdrawalProgress {
    let Some(issuer) = state.issuance().issuer(&id) else {
        let unknown_reason = Some("the issuer's datacenter has no record of its certificates".into());
        return WithdrawalProgress { unknown_reason, ..WithdrawalProgress::default() };
    };

    let now = context.now();
    let presence = context.wait_presence();
    let waits = Waits::new(state, now, &presence);

    let is_live = issuer.phase == IssuerPhase::Live;
    let open = if is_live { waits.of_new_issuers_on(issuer.node) } else { waits.of_withdrawal(issuer) };

    let unknown_reason = if is_live {
        Some("the issuer signs until its replacement is ready")
    } else if state.predates_recovery(issuer) {
        Some("a recovery has lost the records after the backup")
    } else if open.iter().any(|wait| wait.kind == WaitKind::IssuerLoad && wait.is_blocking()) {
        Some("some programs may not have loaded their renewed certificates yet")
    } else {
        None
    };

    let gone_holders = state.issuance().gone_holders(|other| other.id == id);
    WithdrawalProgress {
        unknown_reason: unknown_reason.map(Into::into),
        waits: open.iter().map(|wait| describe(wait, now)).collect(),
        gone_holders: gone_holders.into_iter().take(GONE_HOLDERS_MAX).map(PartyId::to_string).collect(),
    }
}

fn response(in_use: Vec<FoundLeaf>, progress: WithdrawalProgress) -> IssuerWithdrawalResponse {
    IssuerWithdrawalResponse {
        withdrawn: false,
        in_use_count: in_use.len() as u64,
        in_use: in_use.into_iter().take(LISTED_MAX).map(RevokedLeaf::from).collect(),
        unknown_reason: progress.unknown_reason,
        waits: progress.waits,
        gone_holders: progress.gone_holders,
    }
}
