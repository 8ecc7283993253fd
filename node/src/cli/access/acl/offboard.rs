//! `carrack acl offboard`: removes all access that descends from a person's sign-ins.

use carrack_authority::text::error_text::counted;
use carrack_cli::{
    client::Client,
    error::CliError,
    output::{Format, LabeledValue, Output, or_dash},
};
use carrack_client::{
    acl::{CredentialType, Offboarding, OffboardingRequest, PersonCredential},
    endpoints::OFFBOARD,
};
use clap::Args;

use crate::cli::certificates::leaf::enforcement::Enforcement;

/// The arguments of `carrack acl offboard`.
#[derive(Clone, Debug, Args)]
pub struct OffboardArgs {
    /// Any name or email address that the person has used, in any letter case; or their `sub` claim or person ID
    #[arg(value_name = "PERSON")]
    name: String,
    /// List the credentials and the services that use them, and change nothing
    #[arg(long)]
    plan: bool,
}

impl OffboardArgs {
    pub(crate) async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        let request = OffboardingRequest { name: self.name.clone(), plan: self.plan };
        let offboarding = client.send(OFFBOARD.with_body(&request)).await?;

        let revoked = if offboarding.offboarded { offboarding.person.serial_numbers.clone() } else { Vec::new() };
        let enforcement = if revoked.is_empty() {
            Enforcement::default()
        } else {
            Enforcement::wait(revoked, None, client, output).await
        };

        if output.format() == Format::Json {
            output.json(&enforcement.added_to(&offboarding))?;
        } else {
            print_credentials(&offboarding, output)?;
            print_outcome(&offboarding, output)?;
            enforcement.print_warnings(output)?;
            print_limits(&offboarding, output)?;
        }

        offboarding.lost_records.iter().for_each(|text| output.warning(text));
        check_complete(&offboarding, output)
    }
}

fn print_credentials(Offboarding { person, .. }: &Offboarding, output: &mut Output<'_>) -> Result<(), CliError> {
    output.labeled_values([
        LabeledValue::text("Person", &person.account.name),
        LabeledValue::list("Other names", person.other_names.clone()),
        LabeledValue::text("ID", &person.account.id),
        LabeledValue::text("Issuer", &person.account.issuer),
        LabeledValue::text("Subject", &person.account.subject),
        LabeledValue::text("Last sign-in", &person.last_sign_in),
    ])?;
    if person.credentials.is_empty() {
        return Ok(());
    }

    output.line("")?;
    let headings =
        ["AccessorID", "Type", "Datacenter", "Namespace", "Used by", "Certificates", "Grants", "Description"];
    output.table(headings, person.credentials.iter().map(credential_row))?;
    if person.is_truncated {
        output.line("The person has more credentials than this list can show.")?;
    }
    Ok(())
}

fn credential_row(credential: &PersonCredential) -> [String; 8] {
    // The description of a sign-in only repeats the person's name.
    let (kind, description) = match credential.kind {
        CredentialType::SignIn => ("sign-in", ""),
        CredentialType::Token => ("token", &*credential.description),
        CredentialType::Acme => ("ACME", &*credential.description),
        CredentialType::OneTime => ("one-time", &*credential.description),
        CredentialType::Deleted => ("-", "expired or deleted; its certificates remain"),
    };

    [
        credential.accessor_id.clone(),
        kind.into(),
        credential.datacenter.clone().unwrap_or_else(|| "all".into()),
        or_dash(Some(credential.namespace.clone())),
        or_dash(Some(credential.used_by.join(", "))),
        credential.certificate_count.to_string(),
        or_dash(Some(credential.grants.join(", "))),
        or_dash(Some(description.into())),
    ]
}

fn print_outcome(offboarding: &Offboarding, output: &mut Output<'_>) -> Result<(), CliError> {
    let person = &offboarding.person;
    let credentials = counted(person.token_count, "credential");
    let certificates = counted(person.certificate_count, "certificate");

    if offboarding.offboarded && !offboarding.complete {
        return output.line("\nThe offboarding is recorded, but not every datacenter has confirmed it.");
    }
    if offboarding.offboarded {
        output
            .line(&format!("\nDeleted {credentials} and revoked {certificates}. No datacenter knows of any other."))?;
        if person.certificate_count > 0 {
            output.line(
                "TLS peers that neither enforce CRLs nor call `authorize` accept the certificates until they expire.",
            )?;
        }
        return Ok(());
    }

    output.line(&format!(
        "\nNothing was changed. Without --plan, this command deletes {credentials} and revokes {certificates}."
    ))?;

    let may_be_in_use = |credential: &PersonCredential| {
        matches!(credential.kind, CredentialType::Token | CredentialType::Acme) || !credential.used_by.is_empty()
    };
    if !person.credentials.iter().any(may_be_in_use) {
        return Ok(());
    }
    output.line(
        "The services under \"Used by\" would lose their certificates. A token without certificates may also be in use, \
         for example by Terraform or as an emergency token. First replace such a credential, or keep it with `carrack acl \
         token take-over ACCESSOR`. Add `--dc NAME` for a credential of one datacenter.",
    )
}

fn print_limits(offboarding: &Offboarding, output: &mut Output<'_>) -> Result<(), CliError> {
    output.line(&format!(
        "\nThis does not cover {} without a recorded creator. A token has none if it was created before carrack \
         recorded creators, or by a token that belongs to no person. carrack also cannot know which secrets the person \
         has seen. Review the person's other changes in each datacenter with `carrack audit list --actor {}`.",
        counted(offboarding.tokens_without_creator, "token"),
        offboarding.person.account.id,
    ))
}

fn check_complete(offboarding: &Offboarding, output: &mut Output<'_>) -> Result<(), CliError> {
    if offboarding.complete {
        return Ok(());
    }

    for datacenter in &offboarding.unreached_datacenters {
        output.warning(&format!("{}: {}", datacenter.name, datacenter.reason));
    }

    let names = Vec::from_iter(offboarding.unreached_datacenters.iter().map(|datacenter| datacenter.name.as_str()));
    let names = names.join(", ");
    let text = if offboarding.offboarded {
        format!(
            "the person may still have access in {names}. A secondary applies the offboarding when it reconnects; \
             then run this command again"
        )
    } else {
        format!("the plan is incomplete, because it lacks the credentials in {names}")
    };
    Err(CliError::Pending { text })
}
