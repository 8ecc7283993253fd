//! `carrack ca confirm-mesh`: records that the proxies of a mesh have restarted with new trust anchors.

use std::path::PathBuf;

use carrack_cli::{
    client::Client,
    error::CliError,
    files,
    output::{Format, Output, visible},
};
use carrack_client::{ca::MeshConfirmationRequest, endpoints};
use clap::Args;

use super::rotation::required_actions;

/// The arguments of `carrack ca confirm-mesh`.
#[derive(Args, Clone, Debug)]
pub struct ConfirmMeshArguments {
    /// The mesh whose pods have all restarted
    #[arg(value_parser = ["linkerd", "istio"])]
    mesh: String,
    /// PEM file with the trust anchors that Linkerd's pods have; default: the current trust bundle
    #[arg(long, value_name = "FILE")]
    anchors: Option<PathBuf>,
}

impl ConfirmMeshArguments {
    pub(super) async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        let anchors = self.anchors.as_deref().map(files::certificates).transpose()?;
        let body = MeshConfirmationRequest { mesh: Some(self.mesh.clone()), anchors };
        let confirmed = client.send(endpoints::CONFIRM_MESH.with_body(&body)).await?;

        required_actions(client).await.iter().filter(|line| !line.is_empty()).for_each(|line| output.note(line));
        if output.format() == Format::Json {
            return output.json(&confirmed);
        }

        let mesh = if self.mesh == "istio" { "Istio" } else { "Linkerd" };
        output.line(&format!("Confirmed that the {mesh} proxies trust these roots:"))?;
        confirmed.roots.iter().try_for_each(|root| output.line(&format!("  {}", visible(root))))
    }
}
