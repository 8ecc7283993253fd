//! `carrack ca csr` and `carrack ca import`: a root whose certificate a company's own CA signs.

use std::path::{Path, PathBuf};

use carrack_integrations::provider::builtin::BUILTIN;
use clap::Args;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::config::{is_key, key_value, refuse_secret, value_of};
use crate::cli::{
    client::Client,
    error::CliError,
    files,
    output::{Format, Output, visible},
};

const REQUEST: &str = "/v1/carrack/ca/root-request";
const ROOT_CERTIFICATE: &str = "/v1/carrack/ca/root-certificate";

/// The request for a root's certificate.
#[derive(Args, Clone, Debug)]
pub struct CsrArguments {
    /// Where the key lies, if not on the servers: Provider=pkcs11 and its settings, as for `carrack ca config`
    #[arg(value_name = "KEY=VALUE", value_parser = key_value)]
    settings: Vec<(String, String)>,
    /// The key of the root: ec-p256, ec-p384, rsa-2048, rsa-4096, ed25519; default: as configured
    #[arg(long, value_name = "TYPE")]
    key_type: Option<String>,
    /// Where to write the request
    #[arg(long, value_name = "FILE", default_value = "carrack-root.csr")]
    out: PathBuf,
    /// Discard the request that waits, and its key
    #[arg(long, conflicts_with_all = ["settings", "key_type", "out"])]
    discard: bool,
}

/// The certificate of a requested root.
#[derive(Args, Clone, Debug)]
pub struct ImportArguments {
    /// The root's certificate and its chain, in any order: X.509 or PKCS#7 (.p7b) files, as PEM, DER or base64
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// Make no bridge from the active root to the new one, and take a root that cannot cross-sign its successor
    #[arg(long)]
    without_cross_signing: bool,
    /// Check the certificates, and change nothing
    #[arg(long)]
    plan: bool,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Requested {
    #[serde(rename = "KeyID")]
    key: String,
    key_type: String,
    #[serde(rename = "CSR")]
    csr: String,
    trust_domain: String,
    needed_until: String,
    requested_at: String,
    /// An older server does not tell.
    #[serde(default)]
    provider: String,
}

impl Requested {
    fn is_on_servers(&self) -> bool {
        matches!(self.provider.as_str(), "" | BUILTIN)
    }
}

/// `carrack ca csr --discard`
async fn discard(client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    // Which key it is the servers know only until then.
    let requested =
        client.read(REQUEST, &[]).await.ok().and_then(|answer| client.typed::<Requested>(REQUEST, &answer).ok());
    client.delete(REQUEST).await?;
    match (output.format(), requested.filter(|requested| !requested.is_on_servers())) {
        (Format::Json, _) => output.json(&json!({ "Discarded": true })),
        (Format::Table, None) => {
            output.line("The request is discarded, and its key with it: a certificate for it is worth nothing.")
        }
        (Format::Table, Some(Requested { key, .. })) => output.line(&format!(
            "The request is discarded. Its key stays in the HSM, with the CKA_ID {}: delete it there with the HSM's own tools.",
            visible(&key.replace(':', ""))
        )),
    }
}

/// `carrack ca csr`
pub(crate) async fn request(
    arguments: &CsrArguments,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    if arguments.discard {
        return discard(client, output).await;
    }
    let mut config = Map::new();
    let mut provider = None;
    for (key, value) in &arguments.settings {
        refuse_secret(key, value)?;
        let value = value_of(key, value)?;
        match is_key(key, "Provider") {
            true => provider = Some(value),
            false => drop(config.insert(key.clone(), value.into())),
        }
    }
    let mut body = Map::new();
    let mut put = |key: &str, value: Option<Value>| value.map(|value| body.insert(key.into(), value));
    put("KeyType", arguments.key_type.clone().map(Value::from));
    put("Provider", provider.map(Value::from));
    put("Config", (!config.is_empty()).then_some(Value::Object(config)));
    let answer = client.write(REQUEST, &Value::Object(body)).await?;
    let requested: Requested = client.typed(REQUEST, &answer)?;
    write(&arguments.out, &requested.csr)?;
    if output.format() == Format::Json {
        return output.json(&answer);
    }
    let (path, key) = (arguments.out.display(), visible(&requested.key));
    output.line(&format!(
        "{path} is the request for a root with the {} key {key}, made at {}.",
        visible(&requested.key_type),
        visible(&requested.requested_at)
    ))?;
    let trust_domain = visible(&requested.trust_domain);
    let keeper = if requested.is_on_servers() { "The servers keep" } else { "The HSM keeps" };
    for line in [
        "\nHave your company's CA sign it as a CA certificate with:",
        "  basic constraints   CA:TRUE, critical; path length 2 or more, or none",
        "  key usage           keyCertSign and cRLSign, critical; no extended key usage",
        &format!(
            "  names               the subject of the request; spiffe://{trust_domain} as URI, or no alternative name"
        ),
        "  identifiers         a subject key identifier",
        &format!(
            "  life                until {} at least: several years spare you the next ceremony",
            visible(&requested.needed_until)
        ),
        "\nThen: carrack ca import CERTIFICATE [CERTIFICATES ABOVE IT]",
        &format!("{keeper} the key until then; the same command writes the same request again."),
    ] {
        output.line(line)?;
    }
    Ok(())
}

fn write(path: &Path, text: &str) -> Result<(), CliError> {
    let name = path.file_name().and_then(|name| name.to_str());
    let name = name.ok_or_else(|| CliError::usage(format!("{} names no file", path.display()), "say --out FILE"))?;
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    files::write_all(directory, &[(name.to_owned(), text.as_bytes())]).map(drop)
}

/// `carrack ca import`
pub(crate) async fn import(
    arguments: &ImportArguments,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    let certificates: String =
        arguments.files.iter().map(|path| files::certificates(path)).collect::<Result<_, _>>()?;
    let mut body = json!({ "Certificates": certificates, "ForceWithoutCrossSigning": arguments.without_cross_signing });
    if arguments.plan {
        body["Plan"] = true.into();
    }
    let answer = client.write(ROOT_CERTIFICATE, &body).await?;
    match output.format() {
        Format::Json => output.json(&answer),
        Format::Table if arguments.plan => output.line(&format!(
            "The certificates are accepted. The import would start a rotation {} cross-signing. Nothing was changed.",
            if answer["Bridged"] == true { "with" } else { "without" }
        )),
        Format::Table => output.line(&format!(
            "Rotation {} leads to the root that your company has signed. `carrack ca status --watch` shows it, `carrack ca rollback` takes it back.",
            answer["ID"]
        )),
    }
}
