//! `carrack federation promote`: makes a secondary datacenter the primary.

use std::path::PathBuf;

use carrack_api::http::bodies::backup::PromotionResponse;
use carrack_authority::root::Ca;
use serde_json::{Value, json};

use crate::cli::{
    client::Client,
    error::CliError,
    output::{Format, Output},
    snapshot::unlock,
};

const ROUTE: &str = "/v1/carrack/promotion";

/// The arguments of `carrack federation promote`.
#[derive(Clone, Debug, clap::Args)]
pub struct PromoteArguments {
    /// Dry run: show what the promotion would do
    #[arg(long)]
    plan: bool,
    /// Backup of the lost primary that contains the key of the active root. Without it, the root is replaced
    #[arg(long, value_name = "FILE", requires = "recovery_key")]
    snapshot: Option<PathBuf>,
    /// age key file of a recovery recipient of that backup
    #[arg(long, value_name = "FILE", requires = "snapshot")]
    recovery_key: Option<PathBuf>,
}

impl PromoteArguments {
    pub async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        let mut answer = client.write(ROUTE, &json!({ "Plan": true })).await?;
        let plan: PromotionResponse = client.typed(ROUTE, &answer)?;
        if !plan.promoted {
            let body = json!({ "Plan": self.plan, "PrivateKey": self.root_key(&plan.root_id)? });
            answer = client.write(ROUTE, &body).await?;
        }
        if output.format() == Format::Json {
            return output.json(&answer);
        }
        print(&client.typed(ROUTE, &answer)?, &plan, output)
    }

    /// Returns the private key of the root `id` from the backup, or null if there is no backup.
    fn root_key(&self, id: &str) -> Result<Value, CliError> {
        let (Some(file), Some(recovery_key)) = (&self.snapshot, &self.recovery_key) else { return Ok(Value::Null) };
        let backup = unlock(file, recovery_key)?;
        let root = backup.state.roots(Ca::Mesh).bundle().into_iter().find(|root| root.made.id.to_string() == id);
        let key = root.and_then(|root| backup.root_key(&root.made)).ok_or_else(|| {
            let (file, datacenter, cluster) = (file.display(), &backup.head.datacenter, backup.head.cluster);
            let what = format!(
                "the backup {file}, of datacenter {datacenter} (cluster {cluster}), does not contain the key of the active root {id}"
            );
            CliError::usage(what, "use a backup of this federation's primary from after the last rotation, or promote without --snapshot")
        })?;
        Ok(String::from_utf8_lossy(key).into())
    }
}

fn print(response: &PromotionResponse, plan: &PromotionResponse, output: &mut Output<'_>) -> Result<(), CliError> {
    let PromotionResponse { datacenter, former_primary, promoted, root_id, has_root_key, rotation, reattach, .. } =
        response;
    output.line(&match promoted {
        true => format!("Datacenter {datacenter} is now the primary, and has replaced {former_primary}."),
        false => format!("Datacenter {datacenter} would replace {former_primary} as the primary. Nothing was changed."),
    })?;
    if response.primary_reachable {
        output.line(&format!("- {former_primary} is reachable. Stop its servers before the promotion."))?;
    }
    if let Some(time) = &plan.last_contact {
        output.line(&format!("- The last contact with {former_primary} was at {time}."))?;
    }
    if let Some(time) = &plan.replicated_until {
        output.line(&format!("- Changes in {former_primary} after {time} may be missing."))?;
    }
    output.line(&match (has_root_key, rotation) {
        (true, _) => format!("- The root {root_id} stays active, and {datacenter} has its key."),
        (false, Some(rotation)) => format!(
            "- The key of root {root_id} is lost. Rotation {rotation} replaces that root without cross-signing, after \
             every datacenter has the new root. TLS peers without an agent need the new trust bundle."
        ),
        (false, None) => format!(
            "- The key of root {root_id} is lost, so that root must be replaced without cross-signing. After the \
             promotion, `carrack status` shows whether you need to start that rotation."
        ),
    })?;
    reattach.iter().try_for_each(|name| {
        output.line(&format!(
            "- Reattach {name}: run `carrack federation token --datacenter {name}` in {datacenter}, and restart one \
             server of {name} with `--join-primary TOKEN`."
        ))
    })
}
