//! The steps of a switchover that the new primary performs.

use carrack_authority::{
    Command, State,
    key::KeyKind,
    recovery::{
        command::RecoveryCommand,
        switchover::{SwitchoverCommand, SwitchoverId, SwitchoverPhase},
        takeover::RootKeyLocation,
    },
    roots::{
        external_ca::ProviderWrite,
        root::{NewRoot, Root, RootPhase},
    },
    spiffe::Name,
    x509::{CertificateFacts, CsrLimits, RequestedName, VerifiedIssuerCsr, build_csr, chain::check_issuer},
};
use carrack_client::{
    switchover::{SwitchoverStepResponse, TargetStep, TargetStepRequest},
    warning::{Warning, WarningCode},
};
use carrack_integrations::provider::{CaProvider, IssuerToSign};
use carrack_keys::serial::random_serial;
use carrack_ports::error_chain::format_chain;

use super::read_report;
use crate::{
    context::ServerContext,
    keys::RootKeys,
    reconciler::StepError,
    service::{
        RootSession, ServiceError,
        ca_config::lost_keys::{self, KeySource, SuppliedKey},
    },
};

pub async fn perform(
    session: &dyn RootSession,
    request: TargetStepRequest,
) -> Result<SwitchoverStepResponse, ServiceError> {
    let keys = request.root_keys.into_iter().map(SuppliedKey::try_from).collect::<Result<Vec<_>, _>>()?;

    let view = session.committed_view().await?;
    let state = view.state();

    // A datacenter without a primary is already promoted, so only the confirmation can remain.
    if let Some(primary) = state.cluster().primary() {
        match request.step {
            TargetStep::Plan => plan(session, state, &keys).await?,
            TargetStep::Verify => verify(session, state, primary, &keys).await?,
            TargetStep::Promote => promote(session, state, primary, &keys).await?,
        }
    }

    let warnings = if request.step == TargetStep::Promote { confirm(session, &keys).await? } else { Vec::new() };
    Ok(SwitchoverStepResponse { lost: Vec::new(), warnings: warnings.into() })
}

/// Checks this datacenter and the active root's key, without signing.
async fn plan(session: &dyn RootSession, state: &State, keys: &[SuppliedKey]) -> Result<(), ServiceError> {
    check_datacenter(state)?;

    let root = state.root_after_promotion()?;
    lost_keys::commands(session, state, &root, key_of(&root, keys)?).await.map(drop)
}

fn check_datacenter(state: &State) -> Result<(), ServiceError> {
    let own = state.cluster().identity().ok_or_else(ServiceError::uninitialized)?;
    if own.recovery.is_none() {
        return Err(ServiceError::Conflict(format!(
            "`{}` has no recovery key, so no backup could recover the root key. Add one with `carrack ca recovery-key`",
            own.datacenter
        )));
    }
    if own.is_halted {
        let text = "this datacenter is halted, and would halt all others as the primary; run `carrack ca unhalt` first";
        return Err(ServiceError::Conflict(text.into()));
    }

    Ok(())
}

async fn verify(
    session: &dyn RootSession,
    state: &State,
    primary: &Name,
    keys: &[SuppliedKey],
) -> Result<(), ServiceError> {
    let report = read_report(session, state, primary).await?;
    if report.in_phase(SwitchoverPhase::Fenced).is_some() {
        return Ok(());
    }
    let Some(id) = report.in_phase(SwitchoverPhase::Frozen) else {
        return Err(ServiceError::Conflict(format!(
            "`{primary}` is not frozen; the switchover may have been abandoned"
        )));
    };

    let Some(root) = state.roots().mesh().active().filter(|root| Some(root.material.id) == report.active_root) else {
        return Err(ServiceError::Unavailable(format!(
            "this datacenter has not activated the root of `{primary}` yet"
        )));
    };
    check_datacenter(state)?;

    match key_of(root, keys)? {
        KeySource::PrivateKey(pem) => {
            let sealed_key = Some(session.root_keys().seal_key(state, root, pem)?);
            let with_key = Root { material: NewRoot { sealed_key, ..root.material.clone() }, ..Root::clone(root) };
            check_signature(session.server(), state, session.root_keys().builtin_provider(), &with_key).await?;
        }
        KeySource::Provider(settings) => {
            settings
                .check()
                .map_err(|reason| ServiceError::Invalid(format!("the CA provider is unusable: {reason}")))?;
            let provider = session.root_keys().providers().with_settings(settings.kind(), settings);
            check_signature(session.server(), state, &*provider, root).await?;
        }
    }

    session.propose(SwitchoverCommand::Verify(id.clone()).into()).await.map(drop)
}

async fn promote(
    session: &dyn RootSession,
    state: &State,
    primary: &Name,
    keys: &[SuppliedKey],
) -> Result<(), ServiceError> {
    let report = read_report(session, state, primary).await?;
    let Some(id) = report.in_phase(SwitchoverPhase::Fenced) else {
        return Err(ServiceError::Conflict(format!(
            "`{primary}` is not fenced, and a federation must have only one primary"
        )));
    };

    let root = state.root_after_promotion()?;
    key_of(&root, keys)?;
    promote_with_keys(session, state, id, &root, keys).await
}

/// Stores the keys together with the promotion, so that the leader can finish the switchover without the operator.
async fn promote_with_keys(
    session: &dyn RootSession,
    state: &State,
    id: &SwitchoverId,
    active: &Root,
    supplied: &[SuppliedKey],
) -> Result<(), ServiceError> {
    let mut providers: Vec<ProviderWrite> = Vec::new();
    let mut keys = Vec::new();

    for root in state.roots().mesh().bundle() {
        let Some(supplied) = supplied.iter().find(|key| key.root == root.material.id) else { continue };

        let (write, mut key) = match lost_keys::prepare(session, state, &root, supplied.source()).await {
            // The provider of a retired root may have been shut down. The confirmation warns about it.
            Err(ServiceError::Invalid(_)) if root.material.id != active.material.id => continue,
            // The active root's provider has signed before the fencing, so a retry can succeed.
            Err(ServiceError::Invalid(reason)) => return Err(ServiceError::Unavailable(reason)),
            prepared => prepared?,
        };

        // The roots in one provider share its record.
        if let Some(Command::WriteProvider(write)) = write {
            let location = (&write.provider.kind, &write.provider.location);
            match providers.iter().find(|earlier| (&earlier.provider.kind, &earlier.provider.location) == location) {
                Some(earlier) => key = RootKeyLocation::Provider(earlier.provider.id.clone()),
                None => providers.push(*write),
            }
        }
        keys.push((root.material.id, key));
    }

    session.propose(RecoveryCommand::PromoteTarget { id: id.clone(), providers, keys }.into()).await.map(drop)
}

/// Stores the remaining keys in the promoted datacenter, and checks that its active root signs.
async fn confirm(session: &dyn RootSession, keys: &[SuppliedKey]) -> Result<Vec<Warning>, ServiceError> {
    let promoted = session.committed_view().await?;
    let Some(id) = promoted.state().recovery().switchover_in(SwitchoverPhase::Promoted) else {
        return match promoted.state().recovery().switchover_in(SwitchoverPhase::Confirmed) {
            Some(_) => Ok(Vec::new()),
            None => Err(ServiceError::Conflict("no switchover to this datacenter is in progress".into())),
        };
    };
    let warnings = store_keys(session, promoted.state(), keys).await?;

    let view = session.committed_view().await?;
    check_active_root(session.server(), session.root_keys(), view.state()).await?;

    session.propose(SwitchoverCommand::Confirm(id.clone()).into()).await?;
    Ok(warnings)
}

/// Checks that this primary signs with the key that it has stored.
pub(crate) async fn check_active_root(
    context: &ServerContext,
    keys: &RootKeys,
    state: &State,
) -> Result<(), ServiceError> {
    let root = state.roots().mesh().active().ok_or_else(ServiceError::uninitialized)?;
    let provider = keys.providers().for_root(state, root);
    let provider = provider.map_err(|error| ServiceError::Conflict(format_chain(&error)))?;

    check_signature(context, state, &*provider, root).await
}

async fn store_keys(
    session: &dyn RootSession,
    state: &State,
    keys: &[SuppliedKey],
) -> Result<Vec<Warning>, ServiceError> {
    let mut warnings = Vec::new();

    for root in state.roots().mesh().bundle() {
        let Some(key) = keys.iter().find(|key| key.root == root.material.id) else { continue };

        match lost_keys::restore_key(session, key).await {
            // The provider of a retired root may have been shut down.
            Err(ServiceError::Invalid(reason)) if root.phase != RootPhase::Active => {
                let message = format!("The key of the retired root {} was not moved: {reason}", key.root);
                warnings.push(Warning::new(WarningCode::RetiredRootKey, message));
            }
            // The active root's provider has signed before the fencing, so a retry can succeed.
            Err(ServiceError::Invalid(reason)) => return Err(ServiceError::Unavailable(reason)),
            result => result?,
        }
    }

    Ok(warnings)
}

fn key_of<'a>(root: &Root, keys: &'a [SuppliedKey]) -> Result<KeySource<'a>, ServiceError> {
    let id = root.material.id;

    keys.iter().find(|key| key.root == id).map(SuppliedKey::source).ok_or_else(|| {
        ServiceError::Conflict(format!(
            "the backup has no key of the active root {id}; use a newer backup of the primary"
        ))
    })
}

async fn check_signature(
    context: &ServerContext,
    state: &State,
    provider: &dyn CaProvider,
    root: &Root,
) -> Result<(), ServiceError> {
    sign_test_issuer(context, state, provider, root).await.map_err(|error| {
        ServiceError::Unavailable(format!(
            "this datacenter cannot sign with root {}: {}",
            root.material.id,
            format_chain(&*error)
        ))
    })
}

/// Signs and verifies an issuer, and discards it together with its key.
async fn sign_test_issuer(
    context: &ServerContext,
    state: &State,
    provider: &dyn CaProvider,
    root: &Root,
) -> Result<(), StepError> {
    let own = &context.identity;

    let key = context.issuance.key_factory.generate(KeyKind::EcP256)?;
    let request = build_csr(&*context.issuance.key_factory.signer(&key)?, &RequestedName::Issuer(&own.trust_domain))?;
    let csr = VerifiedIssuerCsr::verify(request.as_bytes(), &CsrLimits::default())?;

    let (now, ttl) =
        state.cluster().clock().ca_validity(context.now(), state.roots().ca_config().config.intermediate_ttl);
    let issuer = IssuerToSign {
        csr: csr.clone(),
        datacenter: own.datacenter.clone(),
        server: own.name.clone(),
        now,
        ttl,
        serial: random_serial(&*context.entropy),
    };
    let certificate = provider.sign_issuer(root, issuer).await?.der;

    let root = CertificateFacts::read(root.material.certificate.as_bytes())?;
    check_issuer(certificate.as_bytes(), csr.public_key(), &root, &own.trust_domain, context.now())?;
    Ok(())
}
