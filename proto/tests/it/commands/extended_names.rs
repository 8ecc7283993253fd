//! The commands and records for wildcards, IP addresses, DNS suffixes, leaf lifetimes and ACME extensions.

use std::{collections::BTreeSet, time::Duration};

use carrack_authority::{
    Command,
    access::acme::{AcmeCommand, AcmeExtension, AcmeRecord, OrderExtension},
    id::Revision,
    issuance::service_names::NameAssignment,
    roots::ca_config::{CaConfig, CaSettings, LeafLifetimes},
    state::StateRecord,
    time::Timestamp,
    x509::leaf_name::LeafName,
};
use uuid::Uuid;

use super::name;

const RECORD_ID: Uuid = Uuid::from_u128(1);
pub(super) const LIFETIMES: LeafLifetimes =
    LeafLifetimes { default: Some(Duration::from_secs(2)), earlier_leaves_expire_at: Timestamp(3) };

fn names(texts: &[&str]) -> BTreeSet<LeafName> {
    texts.iter().map(|text| text.parse().unwrap()).collect()
}

fn extensions() -> [AcmeExtension; 3] {
    let order = OrderExtension { names: names(&["IP=10.0.0.4"]), deactivated: names(&["web.internal"]) };
    [AcmeExtension::CommonName, AcmeExtension::Binding("{}".into()), AcmeExtension::Order(order)]
}

pub(crate) fn commands() -> Vec<Command> {
    let names = names(&["*.web.internal", "IP=fd00::/8", "SUFFIX=shop.internal", "TTL=5"]);
    let assignment = NameAssignment { expected: Revision(6), service: name("web"), names, takes_over: true };
    let settings = CaSettings {
        expected: Revision(7),
        config: CaConfig::default(),
        rotation_period: Some(Duration::from_secs(8)),
        default_leaf_ttl: Some(Duration::from_secs(9)),
    };

    let mut commands = vec![
        Command::AssignNames(assignment.clone()),
        Command::AssignDelegatedNames(assignment),
        Command::SetCaSettings(Box::new(settings)),
    ];
    commands.extend(extensions().map(|extension| Command::Acme(AcmeCommand::Extend(RECORD_ID, extension))));
    commands
}

pub(crate) fn records() -> Vec<StateRecord> {
    let mut records =
        vec![StateRecord::LeafLifetimes(LIFETIMES), StateRecord::LeafNames(10, names(&["*.web.internal"]))];
    records.extend(extensions().map(|extension| StateRecord::Acme(AcmeRecord::Extension(RECORD_ID, extension.into()))));
    records
}
