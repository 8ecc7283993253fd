//! Waits until the other datacenters have applied a halt or a revocation, and names those that have not.

use carrack_cli::{
    client::Client,
    error::CliError,
    output::{Merged, Output, visible},
};
use carrack_client::{
    endpoints,
    federation::{ConfirmationResponse, UnconfirmedDatacenter},
};
use serde::Serialize;
use serde_json::json;

/// A change that the primary replicates to every datacenter.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Change {
    Halt,
    Unhalt,
    Taint,
    RootRevocation,
    IssuerRevocation,
    IssuerWithdrawal,
    LeafRevocation,
}

impl Change {
    const fn subject(self) -> &'static str {
        match self {
            Self::Halt | Self::Unhalt => "halt",
            Self::Taint | Self::RootRevocation => "roots",
            Self::IssuerRevocation => "issuers",
            // Withdrawn issuers are replicated in the table of revoked leaves.
            Self::LeafRevocation | Self::IssuerWithdrawal => "leaves",
        }
    }

    /// Returns the warning for a datacenter that has not applied this change yet. The text follows the datacenter's
    /// name, as in "may still be halted".
    const fn risk(self) -> &'static str {
        match self {
            Self::Halt => {
                "may still be issuing certificates. To stop it now, run `carrack ca halt` on one of its servers"
            }
            Self::Unhalt => "may still be halted",
            Self::Taint => "may not have started renewing the certificates under the tainted root",
            Self::RootRevocation => "may still trust the revoked root and accept certificates under it",
            Self::IssuerRevocation => {
                "may still accept certificates from the revoked issuer, and may keep issuing with that issuer if \
                 one of its own servers holds it"
            }
            Self::IssuerWithdrawal => "may still accept certificates from the withdrawn issuer",
            Self::LeafRevocation => "may still accept a revoked certificate",
        }
    }
}

/// The result of waiting for other datacenters to confirm a change. The change itself has succeeded, so a failed wait
/// is reported but does not fail the command.
pub(crate) struct Confirmation {
    change: Change,
    datacenters: Result<ConfirmationResponse, CliError>,
}

impl Confirmation {
    /// Waits at most a few seconds for the other datacenters to confirm the change.
    pub(crate) async fn wait(change: Change, client: &Client) -> Self {
        let response = client.send(endpoints::WAIT_FOR_CONFIRMATION.request().variable(change.subject())).await;
        Self { change, datacenters: response.map(|response| response.value) }
    }

    /// Returns the result for a change that affects no other datacenter.
    pub(crate) fn local(change: Change) -> Self {
        Self { change, datacenters: Ok(ConfirmationResponse::default()) }
    }

    /// Returns a phrase that says where the change is known to be in effect.
    pub(crate) fn scope(&self) -> &'static str {
        match &self.datacenters {
            Ok(datacenters) if datacenters.unconfirmed.is_empty() => "in every datacenter",
            // A secondary commits the revocation of its own leaf, and waits for any other to be replicated.
            Err(_) if matches!(self.change, Change::LeafRevocation) => "in this datacenter",
            _ => "in the primary datacenter",
        }
    }

    /// Adds `UnconfirmedDatacenters` to a JSON object: a list of names, or null if they are unknown.
    pub(crate) fn added_to(&self, object: impl Serialize) -> impl Serialize {
        let unconfirmed = self.datacenters.as_ref().ok().map(|response| &response.unconfirmed);
        let names =
            unconfirmed.map(|datacenters| Vec::from_iter(datacenters.iter().map(|datacenter| &datacenter.name)));
        Merged { base: object, added: json!({ "UnconfirmedDatacenters": names }) }
    }

    /// Prints one warning for each datacenter that has not confirmed.
    pub(crate) fn print(&self, output: &mut Output<'_>) -> Result<(), CliError> {
        let risk = self.change.risk();
        let datacenters = match &self.datacenters {
            Ok(datacenters) => datacenters,
            Err(error) => {
                let reason = visible(&error.to_string());
                return output.line(&format!(
                    "Warning: cannot check the other datacenters ({reason}). An unreachable datacenter {risk}."
                ));
            }
        };

        for UnconfirmedDatacenter { name, last_contact } in &datacenters.unconfirmed {
            let name = visible(name);
            let contact = visible(last_contact.as_deref().unwrap_or("never"));
            output.line(&format!(
                "Warning: datacenter {name} has not confirmed the change (last contact: {contact}). It {risk}."
            ))?;
        }
        if !datacenters.unconfirmed.is_empty() {
            output.line(
                "A datacenter applies the change as soon as it reaches the primary; `carrack federation list` shows \
                 its last contact.",
            )?;
        }

        for name in datacenters.halted.iter().filter(|_| matches!(self.change, Change::Unhalt)) {
            output.line(&format!(
                "Datacenter {} was also halted locally: run `carrack ca unhalt` there too.",
                visible(name)
            ))?;
        }
        Ok(())
    }
}
