//! `carrack bundle`: shows this trust domain's trust bundle, and manages the bundles of federated trust domains.

use std::path::{Path, PathBuf};

use carrack_authority::x509::pem;
use carrack_base::jwt::document;
use carrack_cli::{
    client::Client,
    error::CliError,
    files,
    output::{Format, Output, or_dash},
};
use carrack_client::{
    ca::BundleRequest,
    endpoints::{DELETE_BUNDLE, LIST_BUNDLES, READ_OWN_BUNDLE, WRITE_BUNDLE},
};
use clap::{Args, Subcommand};
use serde_json::{Value, json};

/// The subcommands of `carrack bundle`.
#[derive(Clone, Debug, Subcommand)]
pub enum BundleCommand {
    /// Print the trust bundle of this trust domain, or of a federated trust domain
    Show {
        /// Name of a federated trust domain; default: this trust domain
        #[arg(value_name = "TRUST_DOMAIN")]
        trust_domain: Option<String>,
        /// Print only the root certificates, in PEM
        #[arg(long)]
        pem: bool,
    },
    /// List federated trust domains
    List,
    /// Trust another trust domain by importing its trust bundle from a file
    Set {
        /// Name of the other trust domain
        #[arg(value_name = "TRUST_DOMAIN")]
        trust_domain: String,
        /// File with the trust bundle in SPIFFE JSON format, or with the root certificates in PEM
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
    /// Trust another trust domain and poll its SPIFFE bundle endpoint for updates
    Federate(FederateArgs),
    /// Stop trusting a federated trust domain and delete its bundle
    Delete {
        /// Name of the federated trust domain
        #[arg(value_name = "TRUST_DOMAIN")]
        trust_domain: String,
    },
}

/// The arguments of `carrack bundle federate`.
#[derive(Clone, Debug, Args)]
pub struct FederateArgs {
    /// Name of the other trust domain
    #[arg(value_name = "TRUST_DOMAIN")]
    pub trust_domain: String,
    /// HTTPS URL of the trust domain's bundle endpoint
    #[arg(value_name = "URL")]
    pub url: String,
    /// SPIFFE ID that the endpoint must present (https_spiffe profile); without this flag, the endpoint must present a
    /// Web PKI certificate (https_web profile)
    #[arg(long, value_name = "ID")]
    pub spiffe_id: Option<String>,
    /// File with the trust domain's current bundle (JSON or PEM), used to authenticate the first fetch
    #[arg(long, value_name = "FILE")]
    pub bundle: Option<PathBuf>,
}

impl BundleCommand {
    pub(crate) async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        match self {
            Self::Show { trust_domain: None, pem } => {
                show(&client.send(READ_OWN_BUNDLE.request()).await?.value, *pem, output)
            }
            Self::Show { trust_domain: Some(trust_domain), pem } => {
                let bundles = client.send(LIST_BUNDLES.request()).await?;
                match bundles
                    .iter()
                    .find(|entry| entry.trust_domain == *trust_domain)
                    .and_then(|entry| entry.bundle.as_ref())
                {
                    Some(bundle) => show(bundle, *pem, output),
                    None => Err(CliError::usage(
                        format!("there is no bundle of the trust domain `{trust_domain}` in this datacenter"),
                        "`carrack bundle list` shows the federated trust domains",
                    )),
                }
            }
            Self::List => {
                let response = client.send(LIST_BUNDLES.request()).await?;
                if output.format() == Format::Json {
                    return output.json(&response);
                }

                let rows = response.value.into_iter().map(|entry| {
                    let roots = entry.roots.to_string();
                    let keys = entry.jwt_keys.to_string();
                    [
                        entry.trust_domain,
                        roots,
                        keys,
                        or_dash(entry.stored_at),
                        or_dash(entry.url),
                        or_dash(entry.fetch_error),
                    ]
                });
                output.table(["Trust domain", "Roots", "JWT keys", "Last changed", "Endpoint", "Error"], rows)
            }
            Self::Set { trust_domain, file } => {
                let body = BundleRequest { bundle: read_file(file)?.into(), ..BundleRequest::default() };
                put(client, trust_domain, &body, output).await
            }
            Self::Federate(FederateArgs { trust_domain, url, spiffe_id, bundle }) => {
                let bundle = bundle.as_deref().map(read_file).transpose()?;
                let body =
                    BundleRequest { bundle: bundle.into(), url: Some(url.clone()), spiffe_id: spiffe_id.clone() };
                put(client, trust_domain, &body, output).await
            }
            Self::Delete { trust_domain } => {
                client.send(DELETE_BUNDLE.request().variable(trust_domain)).await?;
                match output.format() {
                    Format::Json => output.json(&json!({ "Deleted": trust_domain })),
                    Format::Table => output.line(
                        "The bundle is deleted. Intentions with sources in this trust domain remain, but no longer \
                         allow any client.",
                    ),
                }
            }
        }
    }
}

fn show(bundle: &Value, as_pem: bool, output: &mut Output<'_>) -> Result<(), CliError> {
    if !as_pem {
        return output.json(bundle);
    }

    let unusable = |reason: String| CliError::Certificate { what: "the bundle".into(), reason };
    let roots = document::read(&bundle.to_string()).map_err(|error| unusable(error.to_string()))?.roots;
    if roots.is_empty() {
        return Err(unusable("the trust domain has no root certificates to print in PEM".into()));
    }
    output.text(&pem::encode_certificates(&roots))
}

/// Reads a trust bundle file. PEM and DER are converted on the client, so that a private key is never sent.
fn read_file(path: &Path) -> Result<String, CliError> {
    let text = files::pem(path, pem::CERTIFICATE)?;
    if !document::is_pem(&text) {
        return files::check_public(path, &text).map(|()| text);
    }

    let converted = document::read_supplied(&text).and_then(|bundle| bundle.to_stored());
    converted.map_err(|error| CliError::Certificate { what: path.display().to_string(), reason: error.to_string() })
}

async fn put(
    client: &Client,
    trust_domain: &str,
    body: &BundleRequest,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    let entry = client.send(WRITE_BUNDLE.with_body(body).variable(trust_domain)).await?;
    entry.header_warnings().iter().for_each(|warning| output.warning(&warning.message));

    if output.format() == Format::Json {
        return output.json(&entry);
    }
    if entry.bundle.is_none() {
        return output.line("carrack is fetching the bundle. `carrack bundle list` shows the result.");
    }

    entry.ignored.iter().for_each(|ignored| output.note(ignored));
    let count = |count: usize, name: &str| format!("{count} {name}{}", if count == 1 { "" } else { "s" });
    let roots = count(entry.roots, "root");
    let keys = count(entry.jwt_keys, "key");
    if entry.roots == 0 && entry.jwt_keys == 0 {
        output.line("The bundle has no usable keys, so every SVID of this trust domain is rejected.")?;
    } else {
        output
            .line(&format!("The bundle of this trust domain now has {roots}, and {keys} for verifying JWT-SVIDs."))?;
    }

    match entry.url {
        Some(_) => output.line("carrack polls the endpoint. `carrack bundle list` shows fetch errors."),
        None => Ok(()),
    }
}
