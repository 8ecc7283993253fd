//! Expands the shortened IDs that tables print, before a command runs.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{
    Command,
    acl::{AclCommand, PolicyCommand, TokenCommand, binding_rule::RuleCommand, role::RoleCommand},
    ca::CaCommand,
    client::Client,
    error::CliError,
    jwt::JwtCommand,
    leaf::LeafCommand,
    output::{Output, table::PREFIX_DIGITS_MIN},
};

/// The length of the shortest complete ID, a UUID.
const COMPLETE_DIGITS_MIN: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Token,
    Policy,
    Role,
    BindingRule,
    Root,
    Issuer,
    Serial,
    JwtKey,
}

fn id_arguments(command: &mut Command) -> Vec<(Kind, Option<&mut String>)> {
    match command {
        Command::Acl(AclCommand::Token(
            TokenCommand::Read { accessor }
            | TokenCommand::Update { accessor, .. }
            | TokenCommand::Clone { accessor, .. }
            | TokenCommand::Delete { accessor },
        )) => vec![(Kind::Token, Some(accessor))],
        Command::Acl(AclCommand::Policy(
            PolicyCommand::Read { policy } | PolicyCommand::Update { policy, .. } | PolicyCommand::Delete { policy },
        )) => vec![(Kind::Policy, Some(policy))],
        Command::Acl(AclCommand::Role(
            RoleCommand::Read { role } | RoleCommand::Update { role, .. } | RoleCommand::Delete { role },
        )) => vec![(Kind::Role, Some(role))],
        Command::Acl(AclCommand::BindingRule(RuleCommand::Update { id, .. } | RuleCommand::Delete { id })) => {
            vec![(Kind::BindingRule, Some(id))]
        }
        Command::Ca(CaCommand::Taint { root, .. }) => vec![(Kind::Root, Some(root))],
        Command::Ca(CaCommand::Dismiss { root, .. }) => vec![(Kind::Root, root.as_mut())],
        Command::Ca(CaCommand::Revoke { root, issuer, .. }) => {
            vec![(Kind::Root, root.as_mut()), (Kind::Issuer, issuer.as_mut())]
        }
        Command::Leaf(LeafCommand::List(it)) => {
            vec![
                (Kind::Root, it.root.as_mut()),
                (Kind::Issuer, it.issuer.as_mut()),
                (Kind::Token, it.accessor.as_mut()),
            ]
        }
        Command::Leaf(LeafCommand::Revoke(it)) => {
            vec![(Kind::Serial, it.serial.as_mut().or(it.serial_number.as_mut())), (Kind::Token, it.accessor.as_mut())]
        }
        Command::Jwt(JwtCommand::Revoke { id }) => vec![(Kind::JwtKey, Some(id))],
        _ => Vec::new(),
    }
}

fn digits(id: &str) -> String {
    id.replace([':', '-'], "").to_ascii_lowercase()
}

pub(super) fn is_prefix(text: &str) -> bool {
    let digits = digits(text);
    (PREFIX_DIGITS_MIN..COMPLETE_DIGITS_MIN).contains(&digits.len()) && digits.bytes().all(|it| it.is_ascii_hexdigit())
}

/// Replaces each argument that is the prefix of exactly one ID. An argument that matches none stays as it is, so the
/// command reports it like any unknown ID.
pub(super) async fn expand(command: &mut Command, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let is_about_leaves = matches!(command, Command::Leaf(_));
    for (kind, argument) in id_arguments(command) {
        let Some(argument) = argument.filter(|text| is_prefix(text)) else { continue };
        let prefix = digits(argument);
        let mut is_complete = true;
        let mut search = async |route, query, pointer| {
            let (rows, all_responded) = in_every_datacenter(route, query, pointer, client, output).await?;
            is_complete = all_responded;
            Ok::<_, CliError>(rows)
        };
        let (rows, field) = match kind {
            // The token may have been deleted, but its certificates still name it.
            Kind::Token if is_about_leaves => {
                (search(LEAVES, ("accessor-prefix", &*prefix), "/Leaves").await?, "Grant")
            }
            Kind::Token => (vec![client.list("/v1/acl/tokens").await?], "AccessorID"),
            Kind::Policy => (vec![client.list("/v1/acl/policies").await?], "ID"),
            Kind::Role => (vec![client.list("/v1/acl/roles").await?], "ID"),
            Kind::BindingRule => (vec![client.unscoped().read("/v1/acl/binding-rules", &[]).await?], "ID"),
            Kind::JwtKey => (vec![client.read("/v1/carrack/jwt-keys", &[]).await?], "ID"),
            Kind::Root => (vec![client.unscoped().read("/v1/carrack/ca", &[]).await?["Roots"].take()], "ID"),
            Kind::Issuer => (search("status", ("stale", ""), "/Ca/Issuers").await?, "Id"),
            Kind::Serial => (search(LEAVES, ("serial-prefix", &*prefix), "/Leaves").await?, "SerialNumber"),
        };
        let rows = || rows.iter().filter_map(Value::as_array).flatten();
        // The name of a policy or role may look like an ID.
        if rows().any(|row| row["Name"] == **argument) {
            continue;
        }
        let ids = rows().filter_map(|row| row[field].as_str()).map(|id| id.trim_start_matches("token "));
        let mut found = BTreeSet::from_iter(ids.filter(|id| digits(id).starts_with(&prefix)));
        if found.len() > 1 {
            let what = format!("{} IDs start with this prefix", found.len());
            return Err(CliError::usage(what, "pass more digits; with --wide, tables show complete IDs"));
        }
        match found.pop_first() {
            Some(id) => *argument = id.to_owned(),
            // Revoking the prefix itself would succeed, and leave the certificate valid.
            None if kind == Kind::Serial && !is_complete => {
                let what = "no serial number in the datacenters that responded has this prefix";
                return Err(CliError::usage(what, "pass the complete serial number, padded with zeros to 40 digits"));
            }
            None if kind == Kind::Serial => output.note("no serial number has this prefix; treating it as complete"),
            None => {}
        }
    }
    Ok(())
}

const LEAVES: &str = "leaves";

/// Returns the part of a response at `pointer` from each datacenter that responds, and whether all have responded.
/// `route` is relative to `/v1/carrack`. No secondary receives the user's token.
async fn in_every_datacenter(
    route: &str,
    (name, value): (&str, &str),
    pointer: &str,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(Vec<Value>, bool), CliError> {
    let (client, query) = (client.unscoped(), (name, value.to_owned()));
    let mut responses = vec![client.read(&format!("/v1/carrack/{route}"), std::slice::from_ref(&query)).await?];
    let federation = client.read("/v1/carrack/federation", &[]).await?;
    let others = federation["Datacenters"].as_array().into_iter().flatten().filter_map(|it| it["Name"].as_str());
    for other in others.clone() {
        match client.read(&format!("/v1/carrack/remote/{route}"), &[query.clone(), ("dc", other.into())]).await {
            Ok(response) => responses.push(response),
            Err(error) => output.note(&format!("cannot look up the shortened ID in datacenter {other}: {error}")),
        }
    }
    let parts = responses.iter_mut().filter_map(|response| Some(response.pointer_mut(pointer)?.take())).collect();
    Ok((parts, responses.len() > others.count()))
}
