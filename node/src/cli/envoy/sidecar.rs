//! `--sidecar-for`: takes the arguments of the bootstrap from a registration on the agent. Envoy's listeners are static,
//! so a later change needs a new configuration.

use std::{collections::BTreeMap, sync::Arc};

use carrack_base::local_sockets::UnixSockets;
use carrack_cli::{
    error::CliError,
    namespace::NamespaceSelection,
    output::{Output, visible},
    process::block_on,
};
use carrack_proxy::{SidecarSettings, read_sidecar};

use super::{BootstrapArgs, Protocol};

impl BootstrapArgs {
    /// Returns the arguments that are equivalent to `--sidecar-for`, or a copy without that flag.
    pub(super) fn with_registration(
        &self,
        selection: &NamespaceSelection,
        environment: &BTreeMap<String, String>,
        output: &mut Output<'_>,
    ) -> Result<Self, CliError> {
        let mut arguments = self.clone();
        let Some(selector) = self.mesh.sidecar_selector(selection)? else { return Ok(arguments) };

        let read = read_sidecar(self.mesh.socket(environment)?, Arc::new(UnixSockets), selector);
        let SidecarSettings { service, inbound, upstreams, warnings } = block_on(async {
            read.await.map_err(|error| CliError::Setup { what: "--sidecar-for", source: error.into() })
        })?;
        warnings.iter().for_each(|warning| output.warning(&visible(warning)));

        // The namespace is explicit, so that the user's selection cannot change a service in `default`.
        let qualified = format!("{}/{}", service.namespace(), service.local());
        arguments.service = Some(qualified.parse().expect("a service and its namespace are a valid argument"));
        arguments.mesh.upstreams = upstreams.into_iter().map(Into::into).collect();

        if let Some(inbound) = inbound {
            arguments.protocol.get_or_insert(if inbound.is_http { Protocol::Http } else { Protocol::Tcp });
            arguments.mesh.listen = Some(inbound.listen);
            arguments.mesh.to = Some(inbound.to);
        }
        Ok(arguments)
    }
}
