//! `carrack leaf list|revoke|revoked`: lists the certificates that a datacenter has issued, revokes them, and lists
//! revocations.

use std::time::Duration;

use carrack_authority::spiffe::SpiffeId;
use carrack_cli::{
    client::{Client, split_page},
    error::CliError,
    namespace::{ServiceArg, is_identity_in_selected_namespace, outside_namespace},
    output::{Format, Output, or_dash, visible},
};
use carrack_client::{
    Preserved,
    ca::{BulkRevocationRequest, LeafEntry, LeafRevocationRequest, LeavesResponse, RevocationEntry, RevokedLeaf},
    endpoints::{LIST_LEAVES, LIST_REVOCATIONS, REVOKE_LEAF, REVOKE_LEAVES},
};
use carrack_server::federation::leaf_revocations::REVOKED_AT_ONCE_MAX;
use clap::{ArgGroup, Args};
use serde_json::json;
use uuid::Uuid;

use super::enforcement::Enforcement;
use crate::cli::{
    ca::confirmation::{Change, Confirmation},
    id_prefixes::is_prefix,
};

const REVOCATIONS_PER_PAGE: usize = 1000;

/// The filters of `carrack leaf list`.
#[derive(Clone, Debug, Args)]
pub struct LeafListArgs {
    /// Show only certificates of this service
    #[arg(long, value_name = "NAME")]
    pub service: Option<ServiceArg>,
    /// Show only certificates requested with the token that has this accessor ID
    #[arg(long, value_name = "ID")]
    pub accessor: Option<String>,
    /// Show only certificates signed by the issuer with this key ID
    #[arg(long, value_name = "ID")]
    pub issuer: Option<String>,
    /// Show only certificates under the root with this key ID
    #[arg(long, value_name = "ID")]
    pub root: Option<String>,
    /// Datacenter whose certificates to list; default: the server's datacenter
    #[arg(long, value_name = "NAME")]
    pub datacenter: Option<String>,
}

/// The arguments of `carrack leaf revoke`.
#[derive(Clone, Debug, Args)]
#[command(group(ArgGroup::new("revoked").required(true).args(["serial", "serial_number", "spiffe_id", "accessor"])))]
pub struct LeafRevokeArgs {
    /// Serial number of the certificate
    #[arg(value_name = "SERIAL")]
    pub serial: Option<String>,
    /// Serial number of the certificate, as a flag instead of the positional argument
    #[arg(long = "serial", value_name = "SERIAL")]
    pub serial_number: Option<String>,
    /// Revoke all unexpired certificates with this SPIFFE ID, in every datacenter
    #[arg(long, value_name = "ID", conflicts_with = "until")]
    pub spiffe_id: Option<SpiffeId>,
    /// Revoke all unexpired certificates that were issued for the token with this accessor ID, in every datacenter
    #[arg(long, value_name = "ACCESSOR", conflicts_with = "until", value_parser = accessor)]
    pub accessor: Option<String>,
    /// Human-readable reason. If it contains "key compromise", ACME refuses the key of an ACME certificate for a year
    #[arg(long, value_name = "TEXT", default_value = "")]
    pub reason: String,
    /// Expiry time of the certificate (RFC 3339); required if another datacenter issued it. The revocation then lasts
    /// at least one certificate TTL
    #[arg(long, value_name = "TIME")]
    pub until: Option<String>,
    /// Wait until every CRL subscriber enforces the revocation, and name those that do not
    #[arg(long)]
    pub watch: bool,
    /// How long --watch waits before it fails
    #[arg(long, value_name = "DURATION", default_value = "1m", requires = "watch", value_parser = carrack_authority::text::duration::parse)]
    pub timeout: Duration,
}

impl LeafRevokeArgs {
    async fn enforcement(&self, serials: Vec<String>, client: &Client, output: &mut Output<'_>) -> Enforcement {
        Enforcement::wait(serials, self.watch.then_some(self.timeout), client, output).await
    }
}

fn accessor(text: &str) -> Result<String, uuid::Error> {
    if is_prefix(text) { Ok(text.into()) } else { Uuid::try_parse(text).map(|id| id.to_string()) }
}

/// Prints the unexpired certificates, newest first.
pub(crate) async fn list(filters: &LeafListArgs, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let service = match &filters.service {
        Some(service) => Some(service.resolve(client).await?.to_string()),
        None => None,
    };
    let namespace = client.listed_namespace().filter(|_| service.is_none()).map(|namespace| namespace.to_string());
    let query = [
        ("service", &service),
        ("namespace", &namespace),
        ("accessor", &filters.accessor),
        ("issuer", &filters.issuer),
        ("root", &filters.root),
        ("dc", &filters.datacenter),
    ];

    let request = |before: Option<&String>| {
        let filtered =
            query.iter().fold(LIST_LEAVES.request(), |request, (name, value)| request.optional(name, value.as_ref()));
        filtered.optional("before", before)
    };
    let split = |page: LeavesResponse<Preserved<LeafEntry>>| {
        let before = page.leaves.last().filter(|_| page.is_truncated).map(|last| last.sequence.to_string());
        (page.leaves, before)
    };

    // The query already selects the service or namespace. A qualified service may be outside the selected namespace.
    let leaves = client.unscoped().read_pages(request, split, output).await?;
    if output.format() == Format::Json {
        return output.json(&leaves);
    }

    let rows = leaves.into_iter().map(|Preserved { value: leaf, .. }| {
        let status = match (leaf.revoked, leaf.superseded) {
            (true, _) => "revoked",
            (false, true) => "superseded",
            (false, false) if leaf.released => "released",
            (false, false) => "current",
        };
        [leaf.serial_number, leaf.identity, leaf.grant, leaf.holder, or_dash(leaf.root), leaf.not_after, status.into()]
    });
    output.table(["Serial", "Identity", "Authorized by", "Held by", "Root", "Valid until", "Status"], rows)
}

/// Revokes the certificates that the arguments select.
pub(crate) async fn revoke(
    arguments: &LeafRevokeArgs,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    // Revocations and the issuance log are not namespaced, so the namespace is checked on the client and not sent.
    let client = &client.unscoped();
    match (arguments.serial.as_ref().or(arguments.serial_number.as_ref()), &arguments.spiffe_id, &arguments.accessor) {
        (Some(serial), ..) => revoke_one(serial, arguments, client, output).await,
        (None, Some(id), _) => {
            let id = id.to_string();
            if !is_identity_in_selected_namespace(&id, client) {
                return Err(outside_namespace(&id, client));
            }
            let body = BulkRevocationRequest { spiffe_id: Some(id), ..BulkRevocationRequest::default() };
            revoke_all(body, arguments, client, output).await
        }
        (None, None, accessor) => {
            if let Some(namespace) = client.listed_namespace() {
                output.note(&format!("this command revokes only certificates in the namespace `{namespace}`"));
            }

            let body = BulkRevocationRequest { accessor_id: accessor.clone(), ..BulkRevocationRequest::default() };
            revoke_all(body, arguments, client, output).await
        }
    }
}

/// Revokes one certificate. Without `--until`, its expiry is looked up in this datacenter's issuance log.
async fn revoke_one(
    serial: &str,
    arguments: &LeafRevokeArgs,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    let leaf = if arguments.until.is_none() || client.listed_namespace().is_some() {
        client.send(LIST_LEAVES.request().query("serial", serial)).await?.value.leaves.into_iter().next()
    } else {
        None
    };
    match (&leaf, client.selection().non_default()) {
        (Some(leaf), _) if !is_identity_in_selected_namespace(&leaf.identity, client) => {
            return Err(outside_namespace(&format!("the certificate of {}", visible(&leaf.identity)), client));
        }
        (None, Some(namespace)) => {
            return Err(CliError::usage(
                format!(
                    "cannot verify that the certificate is in the namespace `{namespace}`: this datacenter has no \
                     record of it"
                ),
                "run the command in the datacenter that issued the certificate, or pass --namespace '*' to skip \
                 the namespace check",
            ));
        }
        (Some(_), _) | (None, None) => {}
    }

    let until = arguments.until.clone().or_else(|| leaf.map(|leaf| leaf.not_after));
    write_revocation(serial, until.as_deref(), &arguments.reason, client).await?;
    let confirmation = Confirmation::wait(Change::LeafRevocation, client).await;

    let serials = vec![serial.to_owned()];
    if output.format() == Format::Json {
        let enforcement = arguments.enforcement(serials, client, output).await;
        output.json(&enforcement.added_to(confirmation.added_to(json!({ "Revoked": serial }))))?;
        return enforcement.into_result();
    }

    let serial = visible(serial);
    output.line(&format!(
        "The certificate {serial} is revoked. The `authorize` endpoint rejects it {}.",
        confirmation.scope()
    ))?;
    confirmation.print(output)?;
    output.line(
        "TLS peers that neither enforce CRLs nor call the `authorize` endpoint trust the revoked certificate until it \
         expires. An agent or `carrack leaf get --renew` replaces the certificate within a minute, unless you delete \
         the token that requested it. An ACME client may keep it until you make the client renew.",
    )?;

    let enforcement = arguments.enforcement(serials, client, output).await;
    enforcement.print(output)?;
    enforcement.into_result()
}

async fn write_revocation(serial: &str, until: Option<&str>, reason: &str, client: &Client) -> Result<(), CliError> {
    let body = LeafRevocationRequest {
        serial_number: Some(serial.into()),
        not_after: until.map(str::to_owned),
        reason: reason.into(),
    };
    client.send(REVOKE_LEAF.with_body(&body)).await.map(drop)
}

/// Revokes the unexpired certificates of the identity or token in `body`.
async fn revoke_all(
    mut body: BulkRevocationRequest,
    arguments: &LeafRevokeArgs,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    body.reason.clone_from(&arguments.reason);
    body.namespace = client.listed_namespace().map(|namespace| namespace.to_string());

    let result = client.send(REVOKE_LEAVES.with_body(&body)).await?.value;

    for other in &result.unreached_datacenters {
        output.note(&format!(
            "datacenter {} was not searched, so its certificates are NOT revoked: {}",
            other.name, other.reason
        ));
    }

    if result.revoked.is_empty() {
        let scope = client.listed_namespace().map(|name| format!(" for the namespace `{name}`")).unwrap_or_default();
        return Err(CliError::usage(
            format!("the searched issuance logs have no unexpired leaf certificate with that identity or token{scope}"),
            "check with `carrack leaf list`",
        ));
    }

    let confirmation = Confirmation::wait(Change::LeafRevocation, client).await;
    let serials = result.revoked.iter().map(|leaf| leaf.serial_number.clone()).collect();
    if output.format() == Format::Json {
        let enforcement = arguments.enforcement(serials, client, output).await;
        output.json(&enforcement.added_to(confirmation.added_to(&result)))?;
        return enforcement.into_result();
    }

    let row = |leaf: RevokedLeaf| [leaf.serial_number, leaf.identity, leaf.not_after];
    output.table(["Revoked", "Identity", "Valid until"], result.revoked.into_iter().map(row))?;
    confirmation.print(output)?;
    if result.is_truncated {
        let text = format!(
            "revoked {REVOKED_AT_ONCE_MAX} certificates, which is the limit for one command, and more may match; \
             run it again, or withdraw their issuers with `carrack ca withdraw --issuer`"
        );
        return Err(CliError::Pending { text });
    }

    output.line(
        "\nAgents and `leaf get --renew` replace their revoked certificates within a minute. Anyone who has the \
         ACL token can request new certificates, so delete the token to stop access. A workload that logs in gets a \
         new token, so also delete its pod or change its binding rule. TLS peers that neither \
         enforce CRLs nor call the `authorize` endpoint trust the revoked certificates until they expire.",
    )?;

    let enforcement = arguments.enforcement(serials, client, output).await;
    enforcement.print(output)?;
    enforcement.into_result()
}

/// Prints the revoked certificates.
pub(crate) async fn revoked(client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let split = split_page(REVOCATIONS_PER_PAGE, |entry: &Preserved<RevocationEntry>| entry.serial_number.clone());
    let revoked = client.read_pages(|after| LIST_REVOCATIONS.request().optional("after", after), split, output).await?;
    if output.format() == Format::Json {
        return output.json(&revoked);
    }

    let rows = revoked
        .into_iter()
        .map(|Preserved { value: entry, .. }| [entry.serial_number, entry.revoked_at, entry.until, entry.reason]);
    output.table(["Serial", "Revoked", "Expires", "Reason"], rows)
}
