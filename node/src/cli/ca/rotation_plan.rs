//! `carrack ca rotate --plan`: a dry run that prints the steps of a root rotation from the cluster's current state.

use carrack_authority::{plan::reissue::reissue_rate, text::error_text::counted};
use carrack_cli::{
    client::Client,
    error::CliError,
    output::{Format, Output, visible},
};
use carrack_client::{
    ca::{CaRoot, CaStatus, RotationPlan},
    endpoints,
};
use serde_json::json;

use super::{
    rotation::{RotateArguments, print_warnings},
    rotation_status::fetch_from_primary,
};

pub(crate) async fn show(
    arguments: &RotateArguments,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    let status = fetch_from_primary(client).await?;
    let preview = fetch_preview(arguments, &status, client).await?;
    let servers = client.send(endpoints::LIST_MEMBERS.request()).await?.len();
    let configuration = client.send(endpoints::READ_CA_CONFIG.request()).await?;

    let csr_rate_limit =
        configuration.effective.get("CSRMaxPerSecond").and_then(|rate| rate.as_u64()).unwrap_or_default();
    let per_second = reissue_rate(u32::try_from(csr_rate_limit).unwrap_or(u32::MAX), preview.renewals_per_second);
    let key = arguments.key_type.clone().unwrap_or_else(|| "the configured key type".into());

    if output.format() == Format::Json {
        let in_use = status.active_root().map_or(0, |root| root.in_use(None));
        let warnings = Some(&preview.warnings.messages).filter(|messages| !messages.is_empty());
        return output.json(&json!({
        "Status": status, "KeyType": key, "Servers": servers, "LeavesToReissue": in_use, "LeavesPerSecond": per_second,
        "PartnerWait": preview.partner_wait, "NextRoot": preview.next_root, "Warnings": warnings,
        "WarningDetails": preview.warnings.details, "Waits": preview.waits,
    }));
    }

    let plan = Plan { status: &status, active: status.active_root(), key, servers, per_second, preview: &preview };
    plan.lines().iter().try_for_each(|line| output.line(line))?;
    print_warnings(&preview.warnings, output)
}

/// Requests a preview of the rotation from the primary. Fails if the primary would reject the rotation.
async fn fetch_preview(
    arguments: &RotateArguments,
    status: &CaStatus,
    client: &Client,
) -> Result<RotationPlan, CliError> {
    let request = endpoints::PLAN_ROTATION
        .request()
        .query("dc", &status.primary)
        .optional("key-type", arguments.key_type.as_ref())
        .flag("without-cross-signing", arguments.without_cross_signing)
        .flag("skip-partner-wait", arguments.skip_partner_wait)
        .flag("allow-self-signed", arguments.allow_self_signed);

    Ok(client.send(request).await?.value)
}

struct Plan<'a> {
    status: &'a CaStatus,
    active: Option<&'a CaRoot>,
    key: String,
    servers: usize,
    per_second: u64,
    preview: &'a RotationPlan,
}

impl Plan<'_> {
    fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        let datacenters: Vec<&str> =
            self.status.datacenters.iter().map(|datacenter| datacenter.name.as_str()).collect();
        let key = visible(&self.key);
        let servers = self.servers;
        let datacenters = visible(&datacenters.join(", "));

        lines.push(format!(
            "Rotation plan from root {}:",
            self.active.map_or_else(|| "-".into(), |root| visible(&root.id))
        ));

        if let Some(next_root) = &self.preview.next_root {
            lines.push(format!("  1. The next root is {}.", visible(next_root.trim_end_matches('.'))));
            lines.push(format!("     It is published in {datacenters}."));
        } else {
            lines.push(format!("  1. A new root with {key} is generated and published in {datacenters}."));
        }
        if self.preview.former_root_company_signed {
            lines.push(
                "     Your company's CA signed the active root. A newly generated root is self-signed and does not \
                 chain to that CA."
                    .into(),
            );
        }

        lines.push(
            if self.preview.is_cross_signed {
                "  2. The active root cross-signs the new root. Until the cross-signed certificate expires, each \
                 chain has 3 certificates: leaf, issuer and cross-signed root."
            } else {
                "  2. The new root is not cross-signed. Each chain has 2 certificates: leaf and issuer. From step 5 \
                 on, TLS peers that do not have the new root reject these chains."
            }
            .to_owned(),
        );

        lines.push(
            "  3. Every connected agent receives the new root in its trust bundle, and its server reports this.".into(),
        );
        lines.extend(self.preview.waits.iter().map(|wait| format!("     Before step 5, {}.", visible(&wait.message))));
        lines.extend(self.agentless_peer_warning());

        lines.push(format!(
            "  4. Each server ({servers} in this datacenter), also in every other datacenter, sends a CSR \
             for an issuer under the new root, with the same key type."
        ));
        lines.extend(self.preview.partner_wait.as_ref().map(|wait| {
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
        let since = &self.active.filter(|_| self.preview.is_cross_signed)?.since;
        Some(format!(
            "     TLS peers without an agent rely on the cross-signed certificate. If such a peer has not fetched \
             the trust bundle since {}, its connections fail from step 5 on.",
            visible(since)
        ))
    }

    fn renewal_estimates(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for leaves in self.active.into_iter().flat_map(|root| &root.leaves) {
            let name = visible(&leaves.datacenter);
            let seconds = leaves.current.div_ceil(self.per_second);
            let in_use = counted(leaves.current, "certificate");

            // Each datacenter has its own rate, and the preview contains only the primary's.
            let assumed = if name == self.status.primary { "" } else { "assuming the primary's " };
            lines.push(format!(
                "       {name}: {in_use} in about {seconds} s ({assumed}{} per second)",
                self.per_second
            ));
        }
        lines
    }
}
