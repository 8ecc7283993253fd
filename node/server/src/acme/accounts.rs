//! Creates, updates and deactivates ACME accounts, and changes their keys (RFC 8555 section 7.3).

use carrack_authority::{
    State,
    access::{
        acl::AccessorId,
        acme::{
            AccountKey, AcmeAccount, AcmeCommand, AcmeExtension, BINDING_BYTES_MAX, CONTACT_BYTES_MAX, CONTACTS_MAX,
        },
    },
    time::Timestamp,
};
use carrack_base::{
    identifiers::parse_uuid,
    jwt::flattened::{FlattenedJws, JwsError, parse_key},
};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    AcmeResponse,
    problem::{Problem, ProblemType},
    request::{AccountRequest, AcmeRequest, parse_json},
};
use crate::service::random_uuid;

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct AccountFields {
    contact: Option<Vec<String>>,
    status: Option<String>,
    only_return_existing: Option<bool>,
    external_account_binding: Value,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct KeyChange {
    account: String,
    old_key: Value,
}

fn account_url(request: &AcmeRequest<'_>, account: &AcmeAccount) -> String {
    request.url(&format!("account/{}", account.id))
}

fn respond(request: &AcmeRequest<'_>, account: &AcmeAccount) -> AcmeResponse {
    let url = account_url(request, account);
    let status = if account.is_deactivated { "deactivated" } else { "valid" };
    let mut body = json!({ "status": status, "contact": account.contacts, "orders": format!("{url}/orders") });

    let applied = request.context.replica.state();
    if let Some(AcmeExtension::Binding(text)) = applied.state.access().acme().extension(account.id)
        && let Ok(binding) = serde_json::from_str(text)
    {
        body["externalAccountBinding"] = binding;
    }

    AcmeResponse { location: Some(url), ..AcmeResponse::json(body) }
}

fn check_contacts(contacts: Vec<String>) -> Result<Vec<String>, Problem> {
    if contacts.iter().any(|contact| !contact.starts_with("mailto:")) {
        return Err(ProblemType::UnsupportedContact.with("a contact must be a mailto: URL; contacts are optional"));
    }
    if contacts.len() > CONTACTS_MAX || contacts.iter().any(|contact| contact.len() > CONTACT_BYTES_MAX) {
        let detail = format!("an account can have {CONTACTS_MAX} contacts of up to {CONTACT_BYTES_MAX} bytes each");
        return Err(ProblemType::InvalidContact.with(detail));
    }
    Ok(contacts)
}

/// Creates an account, or returns the one that has the request's key.
pub(super) async fn create(request: &AcmeRequest<'_>) -> Result<AcmeResponse, Problem> {
    let jws = request.jws()?;
    let (key, payload) = AcmeRequest::verify_self_signed(&jws)?;
    let fields: AccountFields = parse_json("payload", &payload)?;

    let applied = request.read().await?;
    if let Some(account) = applied.state.access().acme().account_by_key(&key) {
        request.admit(&jws, &applied.state, account).await?;
        return Ok(respond(request, account));
    }
    if fields.only_return_existing == Some(true) {
        return Err(ProblemType::AccountDoesNotExist.with("no account has this key; register it with a credential"));
    }

    let credential = verify_binding(request, &applied.state, &fields.external_account_binding, &key)?;
    let id = random_uuid(request.context);
    let contacts = check_contacts(fields.contact.unwrap_or_default())?;
    let account = AcmeAccount { id, credential, key, contacts, is_deactivated: false, busy_until: Timestamp::EPOCH };
    request.admit(&jws, &applied.state, &account).await?;

    match request.commit(AcmeCommand::CreateAccount(Box::new(account.clone()))).await {
        Ok(_) => {
            // The binding is valid at any size, so a padded one is omitted instead of refused.
            let binding = fields.external_account_binding.to_string();
            if binding.len() <= BINDING_BYTES_MAX {
                request.commit(AcmeCommand::Extend(id, AcmeExtension::Binding(binding))).await?;
            }
            Ok(respond(request, &account).created())
        }
        // A concurrent request has registered the same key.
        Err(problem) if problem.status == 409 => {
            let applied = request.read().await?;
            Ok(respond(request, applied.state.access().acme().account_by_key(&account.key).ok_or(problem)?))
        }
        Err(problem) => Err(problem),
    }
}

/// Verifies an external account binding for `key` (RFC 8555 section 7.3.4), and returns its credential.
fn verify_binding(
    request: &AcmeRequest<'_>,
    state: &State,
    binding: &Value,
    key: &AccountKey,
) -> Result<AccessorId, Problem> {
    if binding.is_null() {
        return Err(ProblemType::ExternalAccountRequired.with(
            "an account needs an external account binding; configure the client with the key ID and the MAC key from \
             `carrack acme credential create SERVICE`",
        ));
    }

    let invalid = |reason: &dyn ToString| {
        ProblemType::Malformed.with(format!("the external account binding is invalid: {}", reason.to_string()))
    };
    let binding = FlattenedJws::parse(binding).map_err(|error| invalid(&error))?;
    request.check_url(&binding)?;
    if !binding.header("nonce").is_null() {
        return Err(invalid(&"it must not have a nonce"));
    }

    let id = binding.header("kid").as_str().and_then(parse_uuid).map(AccessorId);
    let credential = id.and_then(|id| state.access().acme().credential(id)).ok_or_else(|| {
        ProblemType::Unauthorized.with(format!(
            "the datacenter `{}` has no credential with this key ID; `carrack acme credential list` shows its credentials",
            request.context.identity.datacenter
        ))
    })?;

    let payload = binding.verify_mac(&*request.key.mac_key(state, credential)?).map_err(|error| match error {
        JwsError::Signature => ProblemType::Unauthorized.with("the MAC key does not belong to this key ID; check both"),
        error => invalid(&error),
    })?;
    if !parse_key(&parse_json("external account binding", &payload)?).is_ok_and(|bound| bound == *key) {
        return Err(ProblemType::Unauthorized.with("the external account binding is for another account key"));
    }
    Ok(credential.id)
}

/// Authenticates a request for the URL of the account `id`.
pub(super) async fn authenticate_owner(request: &AcmeRequest<'_>, id: &str) -> Result<AccountRequest, Problem> {
    let signed = request.authenticate().await?;
    let is_own = parse_uuid(id) == Some(signed.account.id);
    is_own.then_some(signed).ok_or_else(|| ProblemType::Unauthorized.with("the URL belongs to another account"))
}

pub(super) async fn update(request: &AcmeRequest<'_>, id: &str) -> Result<AcmeResponse, Problem> {
    let AccountRequest { account: former, payload, .. } = authenticate_owner(request, id).await?;
    let fields = if payload.is_empty() { AccountFields::default() } else { parse_json("payload", &payload)? };
    let account = AcmeAccount {
        contacts: fields.contact.map_or_else(|| Ok(former.contacts.clone()), check_contacts)?,
        is_deactivated: fields.status.as_deref() == Some("deactivated"),
        ..(*former).clone()
    };
    replace(request, &former, account).await
}

async fn replace(
    request: &AcmeRequest<'_>,
    former: &AcmeAccount,
    account: AcmeAccount,
) -> Result<AcmeResponse, Problem> {
    let response = respond(request, &account);
    if account != *former {
        request
            .commit(AcmeCommand::UpdateAccount { account: Box::new(account), signed_by: former.key.thumbprint() })
            .await?;
    }
    Ok(response)
}

pub(super) async fn change_key(request: &AcmeRequest<'_>) -> Result<AcmeResponse, Problem> {
    let outer = request.jws()?;
    let AccountRequest { applied, account, payload, .. } = request.authenticate_account(&outer).await?;

    let inner = FlattenedJws::parse(&parse_json("payload", &payload)?)?;
    request.check_url(&inner)?;
    let (key, payload) = AcmeRequest::verify_self_signed(&inner)?;
    let change: KeyChange = parse_json("inner payload", &payload)?;
    if *outer.header("kid") != change.account || !parse_key(&change.old_key).is_ok_and(|old| old == account.key) {
        return Err(
            ProblemType::Malformed.with("`account` and `oldKey` must be those of the account that signs the request")
        );
    }

    if let Some(other) = applied.state.access().acme().account_by_key(&key) {
        let conflict = ProblemType::Malformed.with("an account already has the new key; generate another key");
        return Err(Problem { location: Some(account_url(request, other)), ..conflict.status(409) });
    }
    replace(request, &account, AcmeAccount { key, ..(*account).clone() }).await
}
