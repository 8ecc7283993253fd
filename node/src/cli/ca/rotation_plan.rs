//! `carrack ca rotate --plan`: a dry run that prints the steps of a root rotation from the cluster's current state.

use carrack_authority::error_text::counted;
use carrack_authority::plan::reissue::reissue_rate;
use serde_json::{Value, json};

use super::{
    config::effective_config,
    rotation::{ROTATION, RotateArguments, print_warnings},
    rotation_status::{CaStatus, Root, fetch_from_primary},
};
use crate::cli::{
    client::Client,
    error::CliError,
    output::{Format, Output, visible},
};

pub(crate) async fn show(
    arguments: &RotateArguments,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    let (status, answer) = fetch_from_primary(client).await?;
    let preview = fetch_preview(arguments, &status, client).await?;
    let is_cross_signed = preview["Bridged"].as_bool().unwrap_or(!arguments.without_cross_signing);
    let partner_wait = preview["PartnerWait"].as_str();
    let next_root = preview["NextRoot"].as_str();
    let is_company_signed = preview["FormerRootCompanySigned"] == true;
    let servers = client.read("/v1/carrack/members", &[]).await?.as_array().map_or(0, Vec::len);
    let configuration = client.read("/v1/connect/ca/configuration", &[]).await?;
    let set = effective_config(&configuration)["CSRMaxPerSecond"].as_u64().unwrap_or_default();
    let per_second = reissue_rate(u32::try_from(set).unwrap_or(u32::MAX));
    let key = arguments.key_type.clone().unwrap_or_else(|| "the configured key type".into());
    let active = status.roots.iter().find(|root| root.phase == "active");
    if output.format() == Format::Json {
        let in_use: u64 = active.into_iter().flat_map(|root| &root.leaves).map(|left| left.current).sum();
        return output.json(&json!({
            "Status": answer, "KeyType": key, "Servers": servers, "LeavesToReissue": in_use, "LeavesPerSecond": per_second,
            "PartnerWait": partner_wait, "NextRoot": next_root, "Warnings": preview["Warnings"],
        }));
    }
    let plan = Plan {
        status: &status,
        active,
        key,
        servers,
        per_second,
        is_cross_signed,
        partner_wait,
        next_root,
        is_company_signed,
    };
    plan.lines().iter().try_for_each(|line| output.line(line))?;
    print_warnings(&preview, output)
}

/// Requests a preview of the rotation from the primary. Fails if the primary would reject the rotation.
async fn fetch_preview(arguments: &RotateArguments, status: &CaStatus, client: &Client) -> Result<Value, CliError> {
    let mut query = vec![("dc", status.primary.clone())];
    query.extend(arguments.key_type.clone().map(|key| ("key-type", key)));
    query.extend(arguments.without_cross_signing.then(|| ("without-cross-signing", "true".to_owned())));
    query.extend(arguments.skip_partner_wait.then(|| ("skip-partner-wait", "true".to_owned())));
    query.extend(arguments.allow_self_signed.then(|| ("allow-self-signed", "true".to_owned())));
    match client.read(ROTATION, &query).await {
        // Older releases do not have the preview route.
        Err(CliError::Refused { status: 404 | 405, .. }) => Ok(Value::Null),
        result => result,
    }
}

struct Plan<'a> {
    status: &'a CaStatus,
    active: Option<&'a Root>,
    key: String,
    servers: usize,
    per_second: u64,
    is_cross_signed: bool,
    partner_wait: Option<&'a str>,
    /// An external provider's description of the next root.
    next_root: Option<&'a str>,
    is_company_signed: bool,
}

impl Plan<'_> {
    fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        let datacenters: Vec<&str> = self.status.datacenters.iter().map(|it| it.name.as_str()).collect();
        let (key, servers, all) = (visible(&self.key), self.servers, visible(&datacenters.join(", ")));
        lines.push(format!(
            "Rotation plan from root {}:",
            self.active.map_or_else(|| "-".into(), |root| visible(&root.id))
        ));
        if let Some(next_root) = self.next_root {
            lines.push(format!("  1. The next root is {}.", visible(next_root.trim_end_matches('.'))));
            lines.push(format!("     It is published in {all}."));
        } else {
            lines.push(format!("  1. A new root with {key} is generated and published in {all}."));
        }
        if self.is_company_signed {
            lines.push(
                "     Your company's CA signed the active root. A newly generated root is self-signed and does not \
                 chain to that CA."
                    .into(),
            );
        }
        lines.push(match self.is_cross_signed {
            true => "  2. The active root cross-signs the new root. Until the cross-signed certificate expires, each \
                 chain has 3 certificates: leaf, issuer and cross-signed root.",
            false => "  2. The new root is not cross-signed. Each chain has 2 certificates: leaf and issuer. From step 5 \
                 on, TLS peers that do not have the new root reject these chains.",
        }
        .to_owned());
        lines.push(
            "  3. Every connected agent receives the new root in its trust bundle, and its server reports this. No \
             workload has to reload."
                .into(),
        );
        lines.extend(self.agentless_peer_warning());
        lines.push(format!(
            "  4. Each server ({servers} in this datacenter), also in every other datacenter, sends a CSR \
             for an issuer under the new root, with the same key type."
        ));
        lines.extend(self.partner_wait.map(|wait| {
            format!(
                "     The rotation waits {} from step 1, so that federated trust domains can fetch the new root; \
                 --skip-partner-wait skips this.",
                visible(wait)
            )
        }));
        lines.push(
            "  5. The new root becomes active in the primary, and then in each secondary datacenter when it is ready."
                .into(),
        );
        lines.push("  6. Agents gradually renew the certificates in use:".into());
        lines.extend(self.renewal_estimates());
        lines.push(
            "  7. The retired root is removed from the trust bundle when the last certificate under it has expired. \
             `carrack ca rollback` works until then."
                .into(),
        );
        lines
    }

    /// Returns a warning about TLS peers without an agent, which the servers cannot track.
    fn agentless_peer_warning(&self) -> Option<String> {
        let since = &self.active.filter(|_| self.is_cross_signed)?.since;
        Some(format!(
            "     TLS peers without an agent rely on the cross-signed certificate. If such a peer has not fetched \
             the trust bundle since {}, its connections fail from step 5 on.",
            visible(since)
        ))
    }

    fn renewal_estimates(&self) -> Vec<String> {
        let leaves = self.active.into_iter().flat_map(|root| &root.leaves);
        let line = |(name, current): (String, u64)| {
            let seconds = current.div_ceil(self.per_second);
            let current = counted(current, "certificate");
            format!("       {name}: {current} in about {seconds} s ({} per second)", self.per_second)
        };
        leaves.map(|left| line((visible(&left.datacenter).to_string(), left.current))).collect()
    }
}
