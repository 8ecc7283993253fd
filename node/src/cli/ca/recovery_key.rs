//! `carrack ca recovery-key`: shows or replaces the datacenter's recovery recipients.

use carrack_base::keys::recipient::Recipient;
use carrack_cli::{
    client::Client,
    error::CliError,
    output::{Format, Output},
};
use carrack_client::{backup::RecoveryKeyRequest, endpoints};

pub(super) async fn run(recipients: &[String], client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    // The check is local, so that a secret key that is passed by mistake is not sent to the server.
    if let Some(error) = recipients.iter().find_map(|text| text.trim().parse::<Recipient>().err()) {
        return Err(CliError::usage(error.to_string(), "`age-keygen -y KEY_FILE` prints the public key of a key file"));
    }

    let is_replaced = !recipients.is_empty();
    let request = if is_replaced {
        endpoints::REPLACE_RECOVERY_KEY.with_body(&RecoveryKeyRequest { recipients: recipients.into() })
    } else {
        endpoints::READ_RECOVERY_KEY.request()
    };
    let response = client.send(request).await?;

    if output.format() == Format::Json {
        output.json(&response)?;
    } else if response.recipients.is_empty() {
        output.line("This datacenter has no recovery key. Add one with `carrack ca recovery-key age1...`.")?;
    } else {
        response.recipients.iter().try_for_each(|recipient| output.line(recipient))?;
    }

    if !response.pending.is_empty() {
        let text = format!(
            "the leader has not encrypted these secrets to the current recipients yet: {}; run `carrack status` \
             against the leader to see why",
            response.pending.join(", ")
        );
        if is_replaced {
            return Err(CliError::Pending { text });
        }
        output.note(&text);
    } else if is_replaced {
        output.note(
            "save a new backup now. Existing backups and exports still open only with the previous keys; if one of \
             those keys has leaked, also rotate the root and the server CA (docs/runbooks/lost-credentials.md)",
        );
    }
    Ok(())
}
