//! `carrack ca rotate --plan`: the steps of a rotation from where the cluster is now, and what each needs. Nothing is changed.

use carrack_authority::plan::reissue::per_second;
use serde_json::{Value, json};

use super::{
    config::in_effect,
    rotation::{ROTATION, RotateArguments},
    rotation_status::{CaStatus, Root, fetch_of_primary},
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
    let (status, answer) = fetch_of_primary(client).await?;
    let preview = fetch_preview(arguments, &status, client).await?;
    let is_bridged = preview["Bridged"].as_bool().unwrap_or(!arguments.without_cross_signing);
    let partner_wait = preview["PartnerWait"].as_str();
    let next_root = preview["NextRoot"].as_str();
    let is_company_signed = preview["FormerRootCompanySigned"] == true;
    let servers = client.read("/v1/carrack/members", &[]).await?.as_array().map_or(0, Vec::len);
    let configuration = client.read("/v1/connect/ca/configuration", &[]).await?;
    let set = in_effect(&configuration)["CSRMaxPerSecond"].as_u64().unwrap_or_default();
    let per_second = per_second(u32::try_from(set).unwrap_or(u32::MAX));
    let key = arguments.key_type.clone().unwrap_or_else(|| "the configured key".into());
    let active = status.roots.iter().find(|root| root.phase == "active");
    if output.format() == Format::Json {
        let in_use: u64 = active.into_iter().flat_map(|root| &root.leaves).map(|left| left.current).sum();
        return output.json(&json!({
            "Status": answer, "KeyType": key, "Servers": servers, "LeavesToReissue": in_use, "LeavesPerSecond": per_second,
            "PartnerWait": partner_wait, "NextRoot": next_root,
        }));
    }
    let plan = Plan {
        status: &status,
        active,
        key,
        servers,
        per_second,
        is_bridged,
        partner_wait,
        next_root,
        is_company_signed,
    };
    plan.lines().iter().try_for_each(|line| output.line(line))
}

/// Asks the primary what the rotation would do. Fails if the rotation would be refused.
async fn fetch_preview(arguments: &RotateArguments, status: &CaStatus, client: &Client) -> Result<Value, CliError> {
    let mut query = vec![("dc", status.primary.clone())];
    query.extend(arguments.key_type.clone().map(|key| ("key-type", key)));
    query.extend(arguments.without_cross_signing.then(|| ("without-cross-signing", "true".to_owned())));
    query.extend(arguments.skip_partner_wait.then(|| ("skip-partner-wait", "true".to_owned())));
    query.extend(arguments.allow_self_signed.then(|| ("allow-self-signed", "true".to_owned())));
    match client.read(ROTATION, &query).await {
        // A server of a release that does not have the question.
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
    is_bridged: bool,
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
        lines.push(format!("From root {}:", self.active.map_or_else(|| "-".into(), |root| visible(&root.id))));
        if let Some(next_root) = self.next_root {
            lines.push(format!("  1. The next root is {}.", visible(next_root.trim_end_matches('.'))));
            lines.push(format!("     It is published in {all}."));
        } else {
            lines.push(format!("  1. A new root with {key} is made and published in {all}."));
        }
        if self.is_company_signed {
            lines.push("     Your company's CA signed the active root. A newly generated root is self-signed and does not chain to that CA.".into());
        }
        lines.push(match self.is_bridged {
            true => "  2. The active root cross-signs it: each leaf comes with its issuer and that bridge, 3 certificates, while the bridge lasts.",
            false => "  2. No bridge: each leaf comes with its issuer, 2 certificates, and verifiers that do not know the new root fail \
                      from step 5 on.",
        }
        .to_owned());
        lines.push("  3. Every connected agent receives it in its bundle, and its server reports that; no workload has to reload.".into());
        lines.extend(self.without_agent());
        lines.push(format!(
            "  4. {servers} servers here, and those of each other datacenter, send a CSR each for an issuer under it, with a key of that kind too."
        ));
        lines.extend(self.partner_wait.map(|wait| {
            format!(
                "     The rotation waits {} from step 1, so that federated trust domains can fetch the new root; --skip-partner-wait skips this.",
                visible(wait)
            )
        }));
        lines.push("  5. It becomes active in the primary, and in each other datacenter when that is ready.".into());
        lines.push("  6. Agents renew the leaves in use, spread over time:".into());
        lines.extend(self.reissued());
        lines.push("  7. The retired root leaves the bundle when the last leaf under it has expired; `carrack ca rollback` works until then.".into());
        lines
    }

    /// Verifiers that no server knows of.
    fn without_agent(&self) -> Option<String> {
        let since = &self.active.filter(|_| self.is_bridged)?.since;
        Some(format!(
            "     Verifiers without an agent have the bridge alone: those that have not fetched the bundle since {} fail from step 5 on.",
            visible(since)
        ))
    }

    fn reissued(&self) -> Vec<String> {
        let leaves = self.active.into_iter().flat_map(|root| &root.leaves);
        let line = |(name, current): (String, u64)| {
            let seconds = current.div_ceil(self.per_second);
            format!("       {name}: {current} within about {seconds} s ({} a second)", self.per_second)
        };
        leaves.map(|left| line((visible(&left.datacenter).to_string(), left.current))).collect()
    }
}
