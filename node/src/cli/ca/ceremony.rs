//! `carrack ca csr` and `carrack ca import`: the signing ceremony for a root whose certificate is signed by a company's
//! own CA.

use std::path::{Path, PathBuf};

use carrack_base::json_body::is_name;
use carrack_cli::{
    client::Client,
    error::CliError,
    files,
    output::{Format, Output, visible},
};
use carrack_client::{
    ca::{RootCsrRequest, RootCsrResponse, RootImportRequest},
    endpoints,
};
use carrack_integrations::provider::builtin::BUILTIN;
use clap::Args;
use serde_json::{Map, json};

use super::{
    config::{key_value, refuse_secret, resolve_value},
    rotation::{note_mesh_warnings, note_warnings, print_warnings},
};

/// The arguments of `carrack ca csr`.
#[derive(Args, Clone, Debug)]
pub struct CsrArguments {
    /// Settings for generating the key in an HSM instead of on the servers: Provider=pkcs11 and its settings, as for
    /// `carrack ca config`
    #[arg(value_name = "KEY=VALUE", value_parser = key_value)]
    settings: Vec<(String, String)>,
    /// Key type of the root: ec-p256, ec-p384, rsa-2048, rsa-4096, ed25519, ml-dsa-44, ml-dsa-65 or ml-dsa-87;
    /// default: the type in the CA configuration
    #[arg(long, value_name = "TYPE")]
    key_type: Option<String>,
    /// File to write the CSR to
    #[arg(long, value_name = "FILE", default_value = "carrack-root.csr")]
    out: PathBuf,
    /// Discard the pending CSR and its key. A key in an HSM must be deleted separately
    #[arg(long, conflicts_with_all = ["settings", "key_type", "out"])]
    discard: bool,
}

/// The arguments of `carrack ca import`.
#[derive(Args, Clone, Debug)]
pub struct ImportArguments {
    /// The root's certificate and its chain, in any order: X.509 or PKCS#7 (.p7b) files, as PEM, DER or base64
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// Do not cross-sign the new root with the active root. Also accepts a root that cannot cross-sign its successor
    #[arg(long)]
    without_cross_signing: bool,
    /// Dry run: validate the certificates without importing them
    #[arg(long)]
    plan: bool,
    /// Confirm an ML-DSA root, which many TLS clients reject
    #[arg(long)]
    yes: bool,
}

/// Returns whether the servers hold the CSR's key.
fn is_on_servers(csr: &RootCsrResponse) -> bool {
    csr.provider == BUILTIN
}

/// Runs `carrack ca csr --discard`, which discards the pending CSR for a new root.
async fn discard(client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    // Read the request first, because the servers forget the key ID when it is deleted.
    let pending_csr = client.send(endpoints::READ_ROOT_CSR.request()).await.ok().map(|csr| csr.value);
    client.send(endpoints::DISCARD_ROOT_CSR.request()).await?;

    match (output.format(), pending_csr.filter(|pending_csr| !is_on_servers(pending_csr))) {
        (Format::Json, _) => output.json(&json!({ "Discarded": true })),
        (Format::Table, None) => {
            output.line("The CSR and its private key were discarded. Any certificate signed from that CSR is unusable.")
        }
        (Format::Table, Some(RootCsrResponse { key, .. })) => output.line(&format!(
            "The CSR was discarded, but its private key is still in the HSM with the CKA_ID {}. Delete the key with \
             the HSM's own tools.",
            visible(&key.replace(':', ""))
        )),
    }
}

/// Runs `carrack ca csr`, which generates a root key and writes a CSR for the company's CA to sign.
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
        let value = resolve_value(key, value)?;
        if is_name(key, "Provider") {
            provider = Some(value);
        } else {
            config.insert(key.clone(), value.into());
        }
    }

    let config = (!config.is_empty()).then_some(config).into();
    let body = RootCsrRequest { key_type: arguments.key_type.clone(), provider, config };
    let response = client.send(endpoints::CREATE_ROOT_CSR.with_body(&body)).await?;
    write(&arguments.out, &response.csr)?;

    if output.format() == Format::Json {
        return output.json(&response);
    }

    let path = arguments.out.display();
    let key = visible(&response.key);
    output.line(&format!(
        "Wrote {path}: the CSR for a root with the {} key {key}, created at {}.",
        visible(&response.key_type),
        visible(&response.requested_at)
    ))?;

    let trust_domain = visible(&response.trust_domain);
    let holder = if is_on_servers(&response) { "The servers keep" } else { "The HSM keeps" };
    for line in [
        "\nHave your company's CA sign the CSR as a CA certificate with:",
        "  basic constraints   CA:TRUE, critical; path length 2 or more, or none",
        "  key usage           keyCertSign and cRLSign, critical; no extended key usage",
        &format!("  names               the subject from the CSR; spiffe://{trust_domain} as a URI SAN, or no SAN"),
        "  identifiers         a subject key identifier",
        &format!(
            "  validity            until at least {}; choose several years to postpone the next signing ceremony",
            visible(&response.needed_until)
        ),
        "\nThen run: carrack ca import CERTIFICATE [CHAIN CERTIFICATES]",
        &format!(
            "{holder} the private key until you import the signed certificate. Running this command again writes the \
         same CSR."
        ),
    ] {
        output.line(line)?;
    }
    Ok(())
}

fn write(path: &Path, text: &str) -> Result<(), CliError> {
    let name = path.file_name().and_then(|name| name.to_str());
    let name = name.ok_or_else(|| {
        CliError::usage(
            format!("{} is not a valid file name", path.display()),
            "pass the path of a file with --out FILE",
        )
    })?;

    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    files::write_all(directory, &[(name.to_owned(), text.as_bytes())]).map(drop)
}

/// Runs `carrack ca import`, which imports a root certificate that the company's CA signed.
pub(crate) async fn import(
    arguments: &ImportArguments,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    let certificates: String =
        arguments.files.iter().map(|path| files::certificates(path)).collect::<Result<_, _>>()?;
    let body = RootImportRequest {
        certificates: Some(certificates),
        force_without_cross_signing: arguments.without_cross_signing,
        plan: arguments.plan,
    };
    let imported =
        client.send(endpoints::IMPORT_ROOT.with_body(&body).flag("allow-post-quantum", arguments.yes)).await?;

    if !arguments.plan {
        note_warnings(&imported.warnings.details, output);
        note_mesh_warnings(client, output).await;
    }

    match output.format() {
        Format::Json => output.json(&imported),
        Format::Table if arguments.plan => output.line(&format!(
            "The certificates are valid. Importing them would start a rotation {} cross-signing. Nothing was changed.",
            if imported.is_cross_signed == Some(true) { "with" } else { "without" }
        )).and_then(|()| print_warnings(&imported.warnings, output)),
        Format::Table => output.line(&format!(
            "Started rotation {} to the root that your company's CA signed. Monitor it with `carrack ca status \
             --watch`, or undo it with `carrack ca rollback`.",
            imported.id.unwrap_or_default()
        )),
    }
}
