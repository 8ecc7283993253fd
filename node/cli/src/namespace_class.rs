//! How a command treats `--namespace`.

use std::collections::BTreeMap;

use carrack_authority::spiffe::{DEFAULT_NAMESPACE, Name};

use crate::{
    client::connection::{ConnectionArgs, namespace_variable},
    error::CliError,
    output::Output,
};

/// How a command treats the selected namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NamespaceClass {
    /// The command honors the namespace from the flag or the environment.
    Scoped,
    /// The result is the same in every namespace, or an argument or the token determines the namespace.
    Shared,
    /// The command changes something that is not namespaced.
    DatacenterWide,
}

impl NamespaceClass {
    /// Rejects a namespace that the command cannot honor, or prints a note that it has no effect.
    ///
    /// The messages omit the value, because it has not been validated and may be a misplaced secret.
    pub fn check(
        self,
        connection: &ConnectionArgs,
        environment: &BTreeMap<String, String>,
        output: &mut Output<'_>,
    ) -> Result<(), CliError> {
        let is_restrictive = |name: &str| name != "*" && !name.eq_ignore_ascii_case(DEFAULT_NAMESPACE);
        match (self, connection.namespace.as_deref()) {
            // Skip the note for an invalid name, which causes an error later.
            (Self::Shared, Some(flag))
                if is_restrictive(flag) && Name::parse_namespace(&flag.to_ascii_lowercase()).is_ok() =>
            {
                output.note("--namespace has no effect on this command");
            }
            (Self::DatacenterWide, Some(flag)) if is_restrictive(flag) => {
                return Err(CliError::usage(
                    "--namespace cannot be used with this command: it acts on the whole datacenter, not on one \
                     namespace",
                    "remove --namespace to run the command for the whole datacenter",
                ));
            }
            (Self::DatacenterWide, None) => {
                if let Some((variable, _)) = namespace_variable(environment).filter(|(_, name)| is_restrictive(name)) {
                    output.note(&format!(
                        "the environment variable {variable} has no effect: this command acts on the whole datacenter"
                    ));
                }
            }
            (Self::Scoped | Self::Shared | Self::DatacenterWide, _) => {}
        }
        Ok(())
    }
}
