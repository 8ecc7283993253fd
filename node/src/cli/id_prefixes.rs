//! Expands the shortened IDs that tables print, before a command runs.

use std::collections::BTreeSet;

use carrack_cli::{
    client::Client,
    error::CliError,
    output::{Output, table::PREFIX_DIGITS_MIN},
};
use carrack_client::{
    Endpoint, Request,
    ca::LeafEntry,
    endpoints::{
        LIST_BINDING_RULES, LIST_JWT_KEYS, LIST_LEAVES, LIST_POLICIES, LIST_REMOTE_LEAVES, LIST_ROLES, LIST_TOKENS,
        READ_CA_STATUS, READ_FEDERATION, READ_REMOTE_STATUS, READ_STATUS,
    },
    federation::DatacenterEntry,
};
use serde::de::DeserializeOwned;

use super::{Command, ca::CaCommand};
use crate::cli::{
    access::acl::{AclCommand, PolicyCommand, TokenCommand, binding_rule::RuleCommand, role::RoleCommand},
    certificates::{jwt::JwtCommand, leaf::LeafCommand},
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
            TokenCommand::Read { accessor, .. }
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
        Command::Ca(CaCommand::Dismiss(arguments)) => vec![(Kind::Root, arguments.root.as_mut())],
        Command::Ca(CaCommand::Revoke { root, issuer, .. }) => {
            vec![(Kind::Root, root.as_mut()), (Kind::Issuer, issuer.as_mut())]
        }
        Command::Ca(CaCommand::Withdraw(arguments)) => vec![(Kind::Issuer, Some(&mut arguments.issuer))],
        Command::Leaf(LeafCommand::List(arguments)) => {
            vec![
                (Kind::Root, arguments.root.as_mut()),
                (Kind::Issuer, arguments.issuer.as_mut()),
                (Kind::Token, arguments.accessor.as_mut()),
            ]
        }
        Command::Leaf(LeafCommand::Revoke(arguments)) => {
            vec![
                (Kind::Serial, arguments.serial.as_mut().or(arguments.serial_number.as_mut())),
                (Kind::Token, arguments.accessor.as_mut()),
            ]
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
    (PREFIX_DIGITS_MIN..COMPLETE_DIGITS_MIN).contains(&digits.len())
        && digits.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Replaces each argument that is the prefix of exactly one ID. An argument that matches none stays as it is, so the
/// command reports it like any unknown ID.
pub(super) async fn expand(command: &mut Command, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let is_about_leaves = matches!(command, Command::Leaf(_));
    for (kind, argument) in id_arguments(command) {
        let Some(argument) = argument.filter(|text| is_prefix(text)) else { continue };
        let prefix = digits(argument);

        let (ids, is_complete) = match kind {
            // The token may have been deleted, but its certificates still name it.
            Kind::Token if is_about_leaves => {
                let accessor = |leaf: LeafEntry| leaf.grant.trim_start_matches("token ").to_owned();
                search_leaves(("accessor-prefix", &prefix), accessor, client, output).await?
            }
            Kind::Serial => {
                search_leaves(("serial-prefix", &prefix), |leaf| leaf.serial_number, client, output).await?
            }
            Kind::Issuer => {
                let request = |endpoint: &'static Endpoint<_, _>| endpoint.request().flag("stale", true);
                let (statuses, is_complete) =
                    in_every_datacenter([&READ_STATUS, &READ_REMOTE_STATUS], request, client, output).await?;
                let issuers = statuses.into_iter().filter_map(|status| status.ca).flat_map(|ca| ca.issuers);
                (issuers.map(|issuer| issuer.id).collect(), is_complete)
            }
            Kind::Token => (ids(client.list(LIST_TOKENS.request()).await?.value, |token| token.accessor_id), true),
            Kind::Policy | Kind::Role => {
                let named = match kind {
                    Kind::Policy => {
                        ids(client.list(LIST_POLICIES.request()).await?.value, |policy| (policy.name, policy.id))
                    }
                    _ => ids(client.list(LIST_ROLES.request()).await?.value, |role| (role.name, role.id)),
                };
                // The name of a policy or role may look like an ID.
                if named.iter().any(|(name, _)| name == argument) {
                    continue;
                }
                (ids(named, |(_, id)| id), true)
            }
            Kind::BindingRule => {
                (ids(client.unscoped().send(LIST_BINDING_RULES.request()).await?.value, |rule| rule.id), true)
            }
            Kind::JwtKey => (ids(client.send(LIST_JWT_KEYS.request()).await?.value, |key| key.id), true),
            Kind::Root => {
                (ids(client.unscoped().send(READ_CA_STATUS.request()).await?.value.roots, |root| root.id), true)
            }
        };

        let mut matches = BTreeSet::from_iter(ids.into_iter().filter(|id| digits(id).starts_with(&prefix)));
        if matches.len() > 1 {
            let message = format!("{} IDs start with this prefix", matches.len());
            return Err(CliError::usage(message, "pass more digits; with --wide, tables show complete IDs"));
        }
        match matches.pop_first() {
            Some(id) => *argument = id,
            // Revoking the prefix itself would succeed, and leave the certificate valid.
            None if kind == Kind::Serial && !is_complete => {
                let message = "no serial number in the datacenters that responded has this prefix";
                return Err(CliError::usage(
                    message,
                    "pass the complete serial number, padded with zeros to 40 digits",
                ));
            }
            None if kind == Kind::Serial => output.note("no serial number has this prefix; treating it as complete"),
            None => {}
        }
    }
    Ok(())
}

fn ids<T, Id>(rows: Vec<T>, id: fn(T) -> Id) -> Vec<Id> {
    rows.into_iter().map(id).collect()
}

/// Returns an ID from each certificate that a filter selects, and whether all datacenters have responded.
async fn search_leaves(
    (filter, prefix): (&'static str, &str),
    id: fn(LeafEntry) -> String,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(Vec<String>, bool), CliError> {
    let request = |endpoint: &'static Endpoint<_, _>| endpoint.request().query(filter, prefix);
    let (pages, is_complete) =
        in_every_datacenter([&LIST_LEAVES, &LIST_REMOTE_LEAVES], request, client, output).await?;
    Ok((pages.into_iter().flat_map(|page| page.leaves).map(id).collect(), is_complete))
}

/// Returns the response of each datacenter that responds, and whether all have responded. The `remote` endpoint sends
/// the user's token to no secondary.
async fn in_every_datacenter<R: DeserializeOwned>(
    [local, remote]: [&'static Endpoint<(), R>; 2],
    request: impl Fn(&'static Endpoint<(), R>) -> Request<R>,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(Vec<R>, bool), CliError> {
    let client = client.unscoped();
    let mut responses = vec![client.send(request(local)).await?.value];

    let others = client.send(READ_FEDERATION.request()).await?.value.datacenters;
    for DatacenterEntry { name, .. } in &others {
        match client.send(request(remote).query("dc", name)).await {
            Ok(response) => responses.push(response.value),
            Err(error) => output.note(&format!("cannot look up the shortened ID in datacenter {name}: {error}")),
        }
    }

    let is_complete = responses.len() > others.len();
    Ok((responses, is_complete))
}
