//! `carrack ca config`: shows the CA configuration, or updates it with a read-modify-write of the whole configuration.

use carrack_authority::{key::KeyKind, x509::pem::CERTIFICATE};
use carrack_base::{config::key::closest_name, json_body::is_name};
use carrack_cli::{
    client::Client,
    error::CliError,
    files,
    output::{Format, Output, visible},
};
use carrack_client::{
    Response,
    ca::{CaConfigPlan, CaConfigRequest, CaConfigResponse},
    endpoints,
    error_reason::ErrorReason,
};
use serde_json::{Map, Value, json};

use super::{config_file, rotation};

/// The pseudo-key for an `@FILE` argument, which supplies a whole file of settings.
const FILE: &str = "@";

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected KEY=VALUE, for example LeafCertTTL=24h")]
pub(crate) struct InvalidKeyValue;

/// Parses a `KEY=VALUE` or `@FILE` argument.
pub(crate) fn parse_change(text: &str) -> Result<(String, String), InvalidKeyValue> {
    match text.strip_prefix('@').filter(|path| !path.is_empty()) {
        Some(path) => Ok((FILE.into(), path.into())),
        None => key_value(text),
    }
}

pub(crate) fn key_value(text: &str) -> Result<(String, String), InvalidKeyValue> {
    match text.split_once('=').map(|(key, value)| (key.trim(), value.trim())) {
        Some((key, value)) if !key.is_empty() => Ok((key.into(), value.into())),
        _ => Err(InvalidKeyValue),
    }
}

pub(crate) fn show_configuration(config: &Response<CaConfigResponse>, output: &mut Output<'_>) -> Result<(), CliError> {
    if output.format() == Format::Json {
        return output.json(config);
    }

    let format_value = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);

    // A multi-line PEM value continues in rows with an empty key column.
    let rows = config.effective.iter().flat_map(|(key, value)| {
        let keys = std::iter::once(key.clone()).chain(std::iter::repeat(String::new()));
        keys.zip(format_value(value).trim_end().split('\n'))
            .map(|(key, line)| [key, line.trim_end().to_owned()])
            .collect::<Vec<_>>()
    });
    output.table(["Key", "Value"], [["Provider".into(), config.provider.clone()]].into_iter().chain(rows))
}

/// The settings that control the root. They are written only if the user changes them, because writing back the old
/// values could undo a rotation that started after the read.
const ROOT_SETTINGS: [&str; 3] = ["PrivateKeyType", "PrivateKeyBits", "RotationPeriod"];

/// For each TTL setting, a note on how a change affects new and existing certificates.
const TTL_CHANGE_NOTES: [(&str, &str); 3] = [
    (
        "LeafCertTTL",
        "the new TTL applies to certificates issued from now on, capped at their issuer's expiry. Existing \
         certificates keep their expiry.",
    ),
    (
        "IntermediateCertTTL",
        "the new TTL applies to each server's next issuer, capped at its root's expiry. Current issuers are renewed \
         at half of their lifetime.",
    ),
    ("RootCertTTL", "the new TTL applies to the next root. Run `carrack ca rotate` to generate one now."),
];

/// Returns a note for each TTL setting that differs between two configurations.
fn ttl_change_notes(before: &Map<String, Value>, after: &Map<String, Value>) -> Vec<String> {
    let changed = TTL_CHANGE_NOTES.iter().filter(|(key, _)| before.get(*key) != after.get(*key));
    changed.map(|(key, effect)| format!("\n{key}: {effect}")).collect()
}

/// The settings with which the servers authenticate to a CA provider.
const PROVIDER_CREDENTIAL_SETTINGS: [&str; 6] = ["Token", "TokenFile", "AuthMethod", "Pin", "PinFile", "PinVariable"];

/// Maximum number of retries after a concurrent update of the configuration.
const CAS_RETRIES_MAX: usize = 20;

/// The CA settings that apply to every CA provider. All others are dropped when the provider changes.
const GENERAL_SETTINGS: [&str; 9] = [
    "CSRMaxConcurrent",
    "CSRMaxPerSecond",
    "DefaultLeafTTL",
    "IntermediateCertTTL",
    "LeafCertTTL",
    "PrivateKeyBits",
    "PrivateKeyType",
    "RootCertTTL",
    "RotationPeriod",
];
/// The CA settings that apply only to some CA providers. They are listed so that error messages do not redact their
/// names, which can look like random secrets.
const PROVIDER_SPECIFIC_SETTINGS: [&str; 29] = [
    "Address",
    "AuthMethod",
    "CAFile",
    "CAPath",
    "CertFile",
    "DeleteOnExit",
    "Endpoint",
    "ExistingARN",
    "IntermediatePKINamespace",
    "IntermediatePKIPath",
    "KeyFile",
    "KeyLabel",
    "Module",
    "Namespace",
    "Pin",
    "PinFile",
    "PinVariable",
    "PrivateKey",
    "Region",
    "RootCert",
    "RootPKINamespace",
    "RootPKIPath",
    "SkipValidate",
    "TLSServerName",
    "TLSSkipVerify",
    "Token",
    "TokenFile",
    "TokenLabel",
    "ForceWithoutCrossSigning",
];

/// Returns whether `text` is the name of a CA configuration setting, or a misspelling of one.
pub(crate) fn is_ca_config_key(text: &str) -> bool {
    closest_name(text, GENERAL_SETTINGS.into_iter().chain(PROVIDER_SPECIFIC_SETTINGS)).is_some()
}

/// The settings that hold secrets. Other users of the host could see them on a command line.
const SECRETS: [(&str, &str); 3] = [("PrivateKey", "a private key"), ("Token", "a token"), ("Pin", "a PIN")];

/// Validates the settings from the command line, and reads those that refer to files.
pub(crate) fn read_changes(arguments: &[(String, String)], yes: bool) -> Result<Vec<(String, Value)>, CliError> {
    let mut changes = Vec::new();
    for (key, value) in arguments {
        if key == FILE {
            changes.extend(config_file::read(value.as_ref())?);
            continue;
        }

        // An empty value would reset the setting to its default, but it usually comes from an unset shell variable.
        if value.trim().is_empty() {
            return Err(CliError::usage(
                format!("{key} has no value"),
                "use KEY=VALUE, for example LeafCertTTL=24h; `carrack ca config` shows the current settings",
            ));
        }
        refuse_secret(key, value)?;
        changes.push((key.clone(), resolve_value(key, value)?.into()));
    }

    let values_of =
        |name| changes.iter().filter(move |(key, _)| is_name(key, name)).filter_map(|(_, value)| value.as_str());
    if values_of("LeafCertTTL").any(|value| value.trim() == "0") {
        return Err(CliError::usage(
            "LeafCertTTL must be greater than 0",
            "use a duration, for example LeafCertTTL=24h",
        ));
    }

    // Consul's name of a key type omits the size, which does not affect the warning.
    let key_kind = |name: &str| KeyKind::ALL.into_iter().find(|kind| kind.consul_type() == name.trim());
    values_of("PrivateKeyType").try_for_each(|name| rotation::require_confirmation(key_kind(name), yes))?;
    Ok(changes)
}

/// Returns an error if a secret is passed inline instead of as `@FILE`.
pub(crate) fn refuse_secret(key: &str, value: &str) -> Result<(), CliError> {
    if value.is_empty() || value.starts_with('@') {
        return Ok(());
    }
    let secret_setting = SECRETS.iter().find(|(name, _)| is_name(key, name)).map(|(_, description)| *description);
    let is_secret_method = is_name(key, "AuthMethod") && has_secret_parameter(value);
    match secret_setting.or(is_secret_method.then_some("an AuthMethod that contains a secret")) {
        None => Ok(()),
        Some(secret) => Err(CliError::usage(
            format!("{secret} on the command line is visible to every user on this host"),
            format!("put the secret in a file that only you can read, and pass {key}=@FILE"),
        )),
    }
}

/// Returns whether the JSON text of an `AuthMethod` setting contains one of the `SECRET_PARAMETERS`.
fn has_secret_parameter(auth_method: &str) -> bool {
    let Ok(Value::Object(fields)) = serde_json::from_str(auth_method) else { return false };

    let parameters =
        fields.iter().filter(|(name, _)| is_name(name, "Params")).filter_map(|(_, value)| value.as_object());
    let mut names = parameters.flat_map(Map::keys);
    names.any(|name| SECRET_PARAMETERS.iter().any(|secret| name.eq_ignore_ascii_case(secret)))
}

/// The parameters of the CA provider's auth method (`AuthMethod.Params` in the CA configuration) that hold secrets.
const SECRET_PARAMETERS: [&str; 4] = ["password", "secret_id", "jwt", "token"];

/// Runs `carrack ca config --plan`, a dry run that shows the effect of changes to the CA configuration.
pub(crate) async fn plan_changes(
    changes: &[(String, Value)],
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    let before = client.send(endpoints::READ_CA_CONFIG.request()).await?;
    let request = endpoints::WRITE_CA_CONFIG.with_body(&apply_changes(&before, changes)).flag("plan", true);
    let plan: Response<CaConfigPlan> = client.send_as(request).await?;
    if output.format() == Format::Json {
        return output.json(&plan);
    }

    if !plan.rotates {
        output.line("This change would not rotate the root. Nothing was changed.")?;
        return rotation::print_warnings(&plan.warnings, output);
    }

    let next_root = plan.next_root.as_deref().map_or_else(|| "a new root".into(), visible);
    output.line(&format!("This change would start a rotation to {next_root}."))?;
    output.line(if plan.is_cross_signed {
        "The active root would cross-sign the new root. Nothing was changed; run the command without --plan to \
         start the rotation."
    } else {
        "The active root would not cross-sign the new root, so TLS peers without an agent would fail until they \
         fetch the new trust bundle. Nothing was changed."
    })?;
    rotation::print_warnings(&plan.warnings, output)
}

/// Reads the configuration, applies the changes and writes it back. The API replaces the whole configuration, so the
/// write uses check-and-set to detect concurrent updates.
pub(crate) async fn change_configuration(
    changes: &[(String, Value)],
    yes: bool,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    // Read from the primary: its configuration is the one being changed, and secondaries do not know the rotation
    // schedule.
    let primary = rotation::primary(client).await?;
    let read = || client.send(endpoints::READ_CA_CONFIG.request().optional("dc", primary.as_ref()));

    let mut before = read().await?;
    for tries_left in (0..=CAS_RETRIES_MAX).rev() {
        let request = endpoints::WRITE_CA_CONFIG.with_body(&apply_changes(&before, changes));
        match client.send(request.query("cas", before.modify_index).flag("allow-post-quantum", yes)).await {
            Ok(response) => {
                rotation::note_warnings(&response.header_warnings(), output);
                break;
            }
            Err(error) if tries_left > 0 && is_revision_mismatch(&error) => {
                let previous = std::mem::replace(&mut before, read().await?);
                if previous.modify_index == before.modify_index {
                    return Err(error);
                }
            }
            Err(error) => return Err(error),
        }
    }

    let written = read().await?;
    show_configuration(&written, output)?;
    if output.format() == Format::Table {
        ttl_change_notes(&before.effective, &written.effective).iter().try_for_each(|line| output.line(line))?;
    }
    rotation::print_rotation_in_progress(client, output).await
}

/// Returns whether the write failed because of a concurrent update. Other conflicts must not be retried: after a
/// rollback, the same change would start another rotation.
fn is_revision_mismatch(error: &CliError) -> bool {
    matches!(error, CliError::Refused { reason: Some(ErrorReason::RevisionMismatch), .. })
}

/// Builds the request body: the configuration that was read, with the changes applied.
fn apply_changes(before: &CaConfigResponse, changes: &[(String, Value)]) -> CaConfigRequest {
    let current = &before.effective;
    let provider = changes.iter().rev().find(|(key, _)| is_name(key, "Provider")).and_then(|(_, value)| value.as_str());
    let provider = provider.map_or_else(|| before.provider.clone(), |provider| provider.trim().to_lowercase());
    let is_same_provider = provider == before.provider;
    let mut config = current.clone();
    config.retain(|key, _| {
        !ROOT_SETTINGS.contains(&key.as_str()) && (is_same_provider || GENERAL_SETTINGS.contains(&key.as_str()))
    });

    // The ways to authenticate to a provider are mutually exclusive, so setting one removes the others.
    if changes.iter().any(|(key, _)| PROVIDER_CREDENTIAL_SETTINGS.iter().any(|credential| is_name(key, credential))) {
        config.retain(|key, _| !PROVIDER_CREDENTIAL_SETTINGS.contains(&key.as_str()));
    }

    for (key, value) in changes.iter().filter(|(key, _)| !is_name(key, "Provider")) {
        // Reuse the existing spelling of the key. Keys are case-insensitive, as in Consul, and the server rejects two
        // spellings of the same key.
        let key = current.keys().find(|known| is_name(key, known)).unwrap_or(key);
        let is_number = current.get(key).is_some_and(Value::is_number);
        let value = match value.as_str().map(|text| (text.parse::<u64>(), serde_json::from_str::<Value>(text))) {
            Some((Ok(number), _)) if is_number => json!(number),
            // Send a JSON object as an object instead of a string, as the `AuthMethod` setting requires.
            Some((_, Ok(object @ Value::Object(_)))) => object,
            _ => value.clone(),
        };
        config.insert(key.clone(), value);
    }

    CaConfigRequest { provider: Some(provider), config: config.into(), ..CaConfigRequest::default() }
}

/// Returns `value`, or the contents of the file if `value` has the form `@FILE`.
pub(crate) fn resolve_value(key: &str, value: &str) -> Result<String, CliError> {
    value.strip_prefix('@').map_or_else(|| Ok(value.to_owned()), |path| read_value_file(key, path))
}

/// Reads the value of a setting from a file. Fails if the file is empty.
fn read_value_file(key: &str, path: &str) -> Result<String, CliError> {
    let text =
        if is_name(key, "RootCert") { files::pem(path.as_ref(), CERTIFICATE)? } else { files::text(path.as_ref())? };

    if text.trim().is_empty() {
        return Err(CliError::usage(
            format!("the file {path} is empty"),
            format!("pass a file that contains the value of {key}, or omit {key}"),
        ));
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ttl_change_has_a_note_on_the_affected_certificates() {
        let before = json!({ "LeafCertTTL": "72h", "RootCertTTL": "87600h", "CSRMaxPerSecond": 0 });
        let after = json!({ "LeafCertTTL": "24h", "RootCertTTL": "87600h", "CSRMaxPerSecond": 9 });
        let before = before.as_object().unwrap();
        let after = after.as_object().unwrap();

        let notes = ttl_change_notes(before, after);

        assert!(
            notes.len() == 1
                && notes[0].contains("LeafCertTTL: the new TTL applies to certificates issued from now on"),
            "{notes:?}"
        );
        assert_eq!(ttl_change_notes(before, before), Vec::<String>::new());
    }

    #[test]
    fn inline_secrets_are_rejected() {
        let method = |name: &str| format!(r#"{{"Type":"userpass","Params":{{"username":"ca","{name}":"p"}}}}"#);

        for (key, value) in [
            ("Token", "hvs.1"),
            ("pin", "1"),
            ("AuthMethod", &method("password")),
            ("auth_method", &method("secret_id")),
        ] {
            let error = refuse_secret(key, value).unwrap_err().to_string();
            assert!(error.contains("is visible to every user"), "{error}");
        }

        for (key, value) in
            [("Token", "@token"), ("AuthMethod", &method("secret_id_file_path")), ("AuthMethod", "@auth.json")]
        {
            assert!(refuse_secret(key, value).is_ok(), "{key}={value}");
        }
    }

    #[test]
    fn settings_from_a_file_override_the_current_configuration() {
        let before = json!({ "Provider": "consul", "Effective": { "LeafCertTTL": "72h", "CSRMaxPerSecond": 0, "PrivateKeyBits": 256 } });
        let file = [
            ("Provider", json!("Vault")),
            ("leaf_cert_ttl", json!("24h")),
            ("csr_max_per_second", json!(9)),
            ("address", json!("https://v:8200")),
        ];

        let request =
            apply_changes(&serde_json::from_value(before).unwrap(), &file.map(|(key, value)| (key.to_owned(), value)));

        let config = json!({ "LeafCertTTL": "24h", "CSRMaxPerSecond": 9, "address": "https://v:8200" });
        assert_eq!((request.provider.as_deref(), request.config), (Some("vault"), config));
    }

    #[test]
    fn only_a_revision_mismatch_is_retried() {
        let is_retried = |reason| {
            let address = "http://server".into();
            let request = endpoints::WRITE_CA_CONFIG.request().describe();
            is_revision_mismatch(&CliError::Refused {
                address,
                request,
                status: 409,
                reason,
                text: String::new(),
                ids: Box::default(),
                token_source: carrack_cli::error::TokenSource::Settings,
            })
        };

        assert!(is_retried(Some(ErrorReason::RevisionMismatch)));
        assert!(!is_retried(None));
    }
}
