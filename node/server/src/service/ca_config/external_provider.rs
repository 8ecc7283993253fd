//! Parses the settings of an external CA provider from the CA configuration, tests them, and prepares the provider's
//! record before the root moves to that provider.

use std::collections::BTreeMap;

use carrack_authority::{
    Command, State,
    id::Revision,
    roots::{
        external_ca::{ExternalProvider, ProviderWrite},
        root::Root,
    },
};
use carrack_base::{
    config::duration,
    json_body::{BodyError, Object, is_name},
    log,
};
use carrack_integrations::provider::{
    ProviderError, RootRequest,
    aws::AwsSettings,
    builtin::BUILTIN,
    external::Settings,
    pkcs11::{HsmSettings, Pin},
    vault::settings::{Login, VaultSettings},
};
use carrack_ports::error_chain::format_chain;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::{AWS, HSM, PROVIDERS, VAULT};
use crate::service::{RootSession, ServiceError};

/// The changes that result from selecting a CA provider: the provider record to commit, and whether the root moves to
/// another provider.
#[derive(Default)]
pub struct ProviderChoice {
    /// The provider record to commit before the configuration, with the revision of the record that it replaces.
    pub(super) record: Option<(Revision, Box<ExternalProvider>)>,
    /// The provider that the root moves to. `None` if the root stays with its current provider.
    pub(super) moves_to: Option<String>,
    /// A human-readable description of the next root.
    pub(super) next_root: Option<String>,
}

/// Returns the external provider that holds the root that a rotation is moving to, or else the active root. Returns
/// `None` for the built-in provider.
pub(super) fn configured_provider(state: &State) -> Option<&ExternalProvider> {
    let next_provider = state
        .roots()
        .rotation()
        .and_then(|rotation| rotation.root_to_generate.as_ref())
        .map(|(provider, _)| provider.as_str());
    let provider = next_provider.or_else(|| configured_root(state).map(|root| root.material.provider.as_str()))?;
    state.roots().external_provider(provider).map(|provider| &**provider)
}

/// Returns the root that a rotation is moving to, or else the active root. Returns `None` if the rotation has not
/// generated its root yet.
fn configured_root(state: &State) -> Option<&Root> {
    let roots = state.roots().mesh();
    let next = match state.roots().rotation() {
        Some(rotation) if rotation.root_to_generate.is_some() => return None,
        Some(rotation) => rotation.root.and_then(|id| roots.find(&id)),
        None => None,
    };
    next.or_else(|| roots.active()).map(|root| &**root)
}

impl ProviderChoice {
    /// Selects the built-in provider, with which the servers hold the root key.
    pub(super) fn builtin(state: &State) -> Self {
        Self { moves_to: configured_provider(state).map(|_| BUILTIN.to_owned()), ..Self::default() }
    }

    /// Selects an external provider with these settings, and checks that it is usable.
    pub(super) async fn external(
        session: &dyn RootSession,
        state: &State,
        request: RootRequest,
        settings: &Settings,
    ) -> Result<Self, ServiceError> {
        let relocated = Self::find_relocated(session, state, settings).await;
        let (recorded, settings) =
            Self::record(session, relocated.or_else(|| provider_at_location(state, settings)), &request, settings)?;

        let is_same_provider = configured_provider(state).is_some_and(|configured| configured.id == recorded.id);
        let changes_key = request.key_kind != state.roots().ca_config().config.key_kind;
        if is_same_provider && recorded.new.is_none() && !changes_key {
            return Ok(Self::default());
        }

        let provider = session.root_keys().providers().with_settings(settings.kind(), &settings);
        // Put the provider's error last, because it may end with a policy for the operator to copy.
        let refused =
            |error: ProviderError| ServiceError::Invalid(format!("nothing was changed: {}", format_chain(&error)));

        let root = configured_root(state).filter(|_| is_same_provider);
        if let Some(root) = root {
            provider.check_health(Some(root)).await.map_err(refused)?;
        }
        let next_root = if root.is_none() || changes_key || settings.selects_next_key() {
            Some(provider.check_next_root(&request).await.map_err(refused)?)
        } else {
            None
        };

        let (moves_to, next_root) =
            if is_same_provider { (None, next_root.filter(|_| changes_key)) } else { (Some(recorded.id), next_root) };
        Ok(Self { record: recorded.new, moves_to, next_root })
    }

    /// Returns the record of the active root's provider if that provider has moved: the settings name an unrecorded
    /// location, and the root's key is found there.
    async fn find_relocated<'a>(
        session: &dyn RootSession,
        state: &'a State,
        settings: &Settings,
    ) -> Option<&'a ExternalProvider> {
        let active = state.roots().mesh().active()?;
        let record = state
            .roots()
            .external_provider(&active.material.provider)
            .filter(|record| record.kind == settings.kind())?;
        if provider_at_location(state, settings).is_some() || settings.check().is_err() {
            return None;
        }

        let provider = session.root_keys().providers().with_settings(settings.kind(), settings);
        // Ignore errors here. The caller contacts the provider again, and reports the error then.
        provider.holds_key(active).await.is_ok_and(|holds| holds).then_some(&**record)
    }

    /// Returns the provider record for `settings`, and the settings with omitted secrets restored. Reuses an existing
    /// record for the same location.
    pub fn prepare_record(
        session: &dyn RootSession,
        state: &State,
        request: &RootRequest,
        settings: &Settings,
    ) -> Result<(PreparedProviderRecord, Settings), ServiceError> {
        Self::record(session, provider_at_location(state, settings), request, settings)
    }

    /// Returns the CA provider record for `settings`, and the settings with omitted secrets restored. Unlike
    /// [`Self::prepare_record`], it takes the record to replace as `existing` instead of looking it up.
    fn record(
        session: &dyn RootSession,
        existing: Option<&ExternalProvider>,
        request: &RootRequest,
        settings: &Settings,
    ) -> Result<(PreparedProviderRecord, Settings), ServiceError> {
        let providers = session.root_keys().providers().external();
        let unreadable = |error: ProviderError| ServiceError::Unavailable(format_chain(&error));

        let former = existing.map(|existing| providers.settings(existing)).transpose().map_err(unreadable)?;
        let settings = match &former {
            Some(former) => settings.clone().with_secrets_of(former),
            None => settings.clone(),
        };
        settings.check().map_err(|reason| ServiceError::Invalid(format!("{reason}; nothing was changed")))?;

        if let Some(existing) = existing.filter(|_| former.as_ref() == Some(&settings)) {
            return Ok((PreparedProviderRecord { id: existing.id.clone(), new: None }, settings));
        }
        let record = providers.record(&settings, existing, &request.seal_to, session.now()).map_err(unreadable)?;
        let expected = existing.map_or_else(Revision::default, |existing| existing.modified);
        Ok((PreparedProviderRecord { id: record.id.clone(), new: Some((expected, Box::new(record))) }, settings))
    }
}

/// Returns the command that stores an operator's provider settings, and records whether their credentials are new.
pub fn provider_command(
    session: &dyn RootSession,
    state: &State,
    expected: Revision,
    provider: Box<ExternalProvider>,
) -> Result<Command, ServiceError> {
    let providers = session.root_keys().providers().external();
    let settings = providers.settings(&provider).map_err(|error| ServiceError::Unavailable(format_chain(&error)))?;

    // An unreadable record must not block the move to another provider, so it counts as having the same credentials.
    let sharing = state.roots().external_providers().filter(|stored| {
        providers.settings(stored).map_or(true, |stored| settings.may_share_credentials_with(&stored))
    });
    let shares_credentials_with = sharing.map(|stored| stored.id.clone()).collect();

    Ok(Command::WriteProvider(Box::new(ProviderWrite { expected, provider: *provider, shares_credentials_with })))
}

/// Returns the record of the provider at the same location as `settings`.
fn provider_at_location<'a>(state: &'a State, settings: &Settings) -> Option<&'a ExternalProvider> {
    let mut records = state.roots().external_providers().map(|record| &**record);
    records.find(|record| record.kind == settings.kind() && record.location == settings.location())
}

/// The id of a provider record, and the write that stores the record.
pub struct PreparedProviderRecord {
    pub id: String,
    /// The record to commit, with the revision that it replaces. `None` if the stored record is up to date.
    pub new: Option<(Revision, Box<ExternalProvider>)>,
}

/// Parses the settings of an external provider. Returns `None` for the built-in provider.
pub fn read_settings(provider: &str, keys: &mut Object) -> Result<Option<Settings>, ServiceError> {
    match provider {
        VAULT => read_vault(keys).map(Some),
        HSM => read_hsm(keys).map(Some),
        AWS => read_aws(keys).map(Some),
        provider => check_provider(provider).map(|()| None),
    }
}

fn check_provider(provider: &str) -> Result<(), ServiceError> {
    match provider {
        provider if PROVIDERS.contains(&provider) => Ok(()),
        "external" => Err(ServiceError::Unsupported(
            "this CA provider is not supported; nothing was changed. To use a root from another CA, import it with \
             PrivateKey and RootCert, or have that CA sign a request from `carrack ca csr`"
                .into(),
        )),
        _ => Err(ServiceError::Invalid(format!("unknown CA provider; known providers: {}", PROVIDERS.join(", ")))),
    }
}

/// The settings of AWS Private CA, with Consul's field names.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct AwsFields {
    #[serde(rename = "ExistingARN")]
    existing_arn: Option<String>,
    region: Option<String>,
    endpoint: Option<String>,
    delete_on_exit: bool,
}

fn read_aws(config: &mut Object) -> Result<Settings, ServiceError> {
    let AwsFields { existing_arn, region, endpoint, delete_on_exit } = config.take()?;
    Ok(Settings::Aws(AwsSettings { existing_arn, region, endpoint, deletes_on_exit: delete_on_exit }))
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct HsmFields {
    pin: Option<String>,
    pin_file: Option<String>,
    pin_variable: Option<String>,
    module: String,
    token_label: String,
    key_label: Option<String>,
}

fn read_hsm(config: &mut Object) -> Result<Settings, ServiceError> {
    let fields: HsmFields = config.take()?;
    let pin = match (fields.pin, fields.pin_file, fields.pin_variable) {
        (None, None, None) => Pin::Unset,
        (Some(pin), None, None) => Pin::Text(pin.trim_end_matches(['\r', '\n']).to_owned().into()),
        (None, Some(path), None) => Pin::File(path),
        (None, None, Some(name)) => Pin::Variable(name),
        _ => return Err(ServiceError::Invalid("only one of Pin, PinFile and PinVariable may be set".into())),
    };
    Ok(Settings::Hsm(HsmSettings { module: fields.module, token: fields.token_label, pin, key: fields.key_label }))
}

/// The settings of Vault, with Consul's field names.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct VaultFields {
    address: String,
    token: Option<String>,
    token_file: Option<String>,
    auth_method: Option<VaultAuthMethod>,
    #[serde(rename = "TLSSkipVerify")]
    tls_skip_verify: bool,
    namespace: String,
    #[serde(rename = "RootPKINamespace")]
    root_namespace: Option<String>,
    #[serde(rename = "RootPKIPath")]
    root_path: String,
    #[serde(rename = "CAFile")]
    ca_file: Option<String>,
    #[serde(rename = "CAPath")]
    ca_path: Option<String>,
    cert_file: Option<String>,
    key_file: Option<String>,
    #[serde(rename = "TLSServerName")]
    tls_server_name: Option<String>,
    #[serde(rename = "IntermediatePKIPath")]
    intermediate_path: Option<String>,
    #[serde(rename = "IntermediatePKINamespace")]
    intermediate_namespace: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct VaultAuthMethod {
    r#type: String,
    mount_path: Option<String>,
    params: Map<String, Value>,
}

fn read_vault(config: &mut Object) -> Result<Settings, ServiceError> {
    let fields: VaultFields = config.take()?;
    let login = match (fields.token, fields.token_file, fields.auth_method) {
        (None, None, None) => Login::Unset,
        (Some(token), None, None) => Login::Token(token.trim().to_owned().into()),
        (None, Some(path), None) => Login::TokenFile(path),
        (None, None, Some(method)) => read_method(method)?,
        _ => return Err(ServiceError::Invalid("only one of Token, TokenFile and AuthMethod may be set".into())),
    };

    if fields.tls_skip_verify {
        let text = "TLSSkipVerify is not supported, because an attacker could impersonate Vault and steal the token; set \
             CAFile to Vault's CA certificate";
        return Err(ServiceError::Invalid(text.into()));
    }
    // Consul has Vault sign leaves in a second mount. In carrack, the servers' own issuers sign them.
    if fields.intermediate_path.is_some() || fields.intermediate_namespace.is_some() {
        log::info!(
            "IntermediatePKIPath is ignored: each carrack server signs leaves with its own issuer (intermediate CA), \
             and Vault signs only those issuers"
        );
    }

    let path = |path: String| path.trim_matches('/').to_owned();
    Ok(Settings::Vault(VaultSettings {
        address: fields.address.trim().trim_end_matches('/').to_owned(),
        namespace: path(fields.namespace),
        root_namespace: fields.root_namespace.map(path),
        root_path: path(fields.root_path),
        login,
        ca_file: fields.ca_file,
        ca_path: fields.ca_path,
        cert_file: fields.cert_file,
        key_file: fields.key_file,
        tls_server_name: fields.tls_server_name,
    }))
}

fn read_method(method: VaultAuthMethod) -> Result<Login, BodyError> {
    let text = |(name, value): (String, Value)| match value {
        Value::String(text) => Ok((name, text.into())),
        Value::Number(_) | Value::Bool(_) => Ok((name, value.to_string().into())),
        _ => Err(BodyError::Malformed(
            "each field of `Params` of AuthMethod must be a string, a number, or true or false".into(),
        )),
    };
    let parameters = method.params.into_iter().map(text).collect::<Result<BTreeMap<_, _>, _>>()?;

    let kind = method.r#type.to_lowercase();
    let mount = method.mount_path.map_or_else(|| kind.clone(), |mount| mount.trim_matches('/').to_owned());
    Ok(Login::Method { kind, mount, parameters })
}

/// The auth method parameters that are not secret.
const PUBLIC_PARAMETERS: [&str; 7] =
    ["role", "role_id", "username", "token_path", "path", "role_id_file_path", "secret_id_file_path"];

/// Returns the settings without secrets, for responses.
pub(super) fn public_settings(settings: &Settings) -> Map<String, Value> {
    let vault = match settings {
        Settings::Vault(vault) => vault,
        Settings::Hsm(hsm) => return public_hsm_settings(hsm),
        Settings::Aws(aws) => return public_aws_settings(aws),
    };
    let VaultSettings { address, namespace, root_namespace, root_path, login, .. } = vault;

    let mut fields = Map::new();
    let mut put = |key: &str, value: Option<&String>| {
        value.filter(|value| !value.is_empty()).map(|value| fields.insert(key.into(), value.clone().into()));
    };

    put("Address", Some(address));
    put("RootPKIPath", Some(root_path));
    put("Namespace", Some(namespace));
    put("RootPKINamespace", root_namespace.as_ref());
    put("CAFile", vault.ca_file.as_ref());
    put("CAPath", vault.ca_path.as_ref());
    put("CertFile", vault.cert_file.as_ref());
    put("KeyFile", vault.key_file.as_ref());
    put("TLSServerName", vault.tls_server_name.as_ref());

    match login {
        Login::Unset | Login::Token(_) => {}
        Login::TokenFile(path) => put("TokenFile", Some(path)),
        Login::Method { kind, mount, parameters } => {
            let public = parameters.iter().filter(|(name, _)| PUBLIC_PARAMETERS.contains(&name.as_str()));
            let public: Map<String, Value> =
                public.map(|(name, value)| (name.clone(), value.expose().into())).collect();
            fields.insert("AuthMethod".into(), json!({ "Type": kind, "MountPath": mount, "Params": public }));
        }
    }
    fields
}

fn public_aws_settings(settings: &AwsSettings) -> Map<String, Value> {
    let AwsSettings { existing_arn, region, endpoint, deletes_on_exit } = settings;
    let fields = [("ExistingARN", existing_arn), ("Region", region), ("Endpoint", endpoint)].into_iter();
    let fields = fields.filter_map(|(name, value)| Some((name.to_owned(), value.clone()?.into())));
    fields.chain([("DeleteOnExit".to_owned(), (*deletes_on_exit).into())]).collect()
}

fn public_hsm_settings(settings: &HsmSettings) -> Map<String, Value> {
    let HsmSettings { module, token, pin, key } = settings;
    let pin = match pin {
        Pin::Unset | Pin::Text(_) => None,
        Pin::File(path) => Some(("PinFile", path)),
        Pin::Variable(name) => Some(("PinVariable", name)),
    };

    let fields = [("Module", module), ("TokenLabel", token)].into_iter();
    let fields = fields.chain(pin).chain(key.as_ref().map(|key| ("KeyLabel", key)));
    fields.map(|(name, value)| (name.to_owned(), value.clone().into())).collect()
}

/// Returns the configuration as it was written, in JSON, with the secret fields removed.
pub(super) fn without_secrets(config: &Value) -> String {
    const DURATIONS: [&str; 5] =
        ["LeafCertTTL", "DefaultLeafTTL", "IntermediateCertTTL", "RootCertTTL", "RotationPeriod"];

    let mut keys = config.as_object().cloned().unwrap_or_default();
    keys.retain(|name, _| !["PrivateKey", "Token", "Pin"].iter().any(|secret| is_name(name, secret)));

    let methods =
        keys.iter_mut().filter(|(name, _)| is_name(name, "AuthMethod")).filter_map(|(_, value)| value.as_object_mut());
    for (_, parameters) in methods.flat_map(|method| method.iter_mut().filter(|(name, _)| is_name(name, "Params"))) {
        if let Some(parameters) = parameters.as_object_mut() {
            parameters.retain(|name, _| PUBLIC_PARAMETERS.contains(&name.as_str()));
        }
    }

    // Consul's clients parse these values in Go, which has no unit for days.
    for (_, value) in keys.iter_mut().filter(|(name, _)| DURATIONS.iter().any(|key| is_name(name, key))) {
        let in_days = value.as_str().filter(|text| text.contains('d')).and_then(duration::parse_request);
        if let Some(in_days) = in_days {
            *value = duration::format(in_days).into();
        }
    }

    Value::Object(keys).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    const WRITTEN: &str = r#"{"address":"http://localhost:8200/","auth_method":{"type":"approle",
        "params":{"role_id":"r","secret_id":"hidden"}},"root_pki_path":"connect-root/","intermediate_pki_path":"connect-intermediate"}"#;

    #[test]
    fn consul_vault_settings_are_parsed_and_rendered_without_secrets() {
        let written: Value = serde_json::from_str(WRITTEN).unwrap();
        let mut keys = Object::new("Config", written.clone()).unwrap();

        let settings = read_vault(&mut keys).unwrap();

        assert_eq!(keys.finish(), Ok(()));
        assert_eq!((settings.check(), settings.location().as_str()), (Ok(()), "http://localhost:8200 connect-root"));
        let fields = Value::Object(public_settings(&settings)).to_string();
        for text in [fields, without_secrets(&written)] {
            assert!(text.contains("role_id") && !text.contains("hidden"), "{text}");
        }
    }

    #[test]
    fn only_a_different_stored_secret_counts_as_new_credentials() {
        let approle = |role: &str, secret: &str| {
            let parameters = json!({ "role_id": role, "secret_id": secret });
            json!({ "AuthMethod": { "Type": "approle", "Params": parameters } })
        };

        for (kind, old, new, is_shared) in [
            (VAULT, json!({ "Token": "a" }), json!({ "Token": "b" }), false),
            (VAULT, json!({ "Token": "a" }), json!({ "Token": "a", "RootPKIPath": "other" }), true),
            (VAULT, json!({ "Token": "a" }), json!({ "TokenFile": "b" }), true),
            (VAULT, approle("a", "a"), approle("a", "b"), false),
            (VAULT, approle("a", "a"), approle("b", "a"), true),
            (HSM, json!({ "Pin": "1" }), json!({ "Pin": "2" }), false),
            (HSM, json!({ "PinFile": "a" }), json!({ "PinFile": "b" }), true),
            (AWS, json!({ "Region": "a" }), json!({ "Region": "b" }), true),
        ] {
            let read =
                |body: &Value| read_settings(kind, &mut Object::new("Config", body.clone()).unwrap()).unwrap().unwrap();
            assert_eq!(read(&new).may_share_credentials_with(&read(&old)), is_shared, "{old} and {new}");
        }
    }

    #[test]
    fn invalid_vault_settings_are_rejected() {
        for (body, part) in [
            (json!({ "Token": "a", "TokenFile": "b" }), "only one of Token, TokenFile"),
            (json!({ "TLSSkipVerify": true }), "CAFile"),
            (json!({ "AuthMethod": { "Type": "jwt", "Params": { "role": [] } } }), "must be a string"),
        ] {
            let error = read_vault(&mut Object::new("Config", body).unwrap()).unwrap_err().to_string();
            assert!(error.contains(part), "{error}");
        }
    }
}
