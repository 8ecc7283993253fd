//! Pins the format of a registration's file, which an upgraded agent must still read.

use std::time::Duration;

use carrack_authority::{
    catalog::{Definition, InstanceKind},
    id::FeatureLevel,
    spiffe::Name,
};
use carrack_client::catalog::ServiceProxy;
use carrack_proto::stored::{self, Kind, Schema};
use uuid::Uuid;

use crate::{
    catalog::maintenance::{InstanceMaintenance, Maintenance},
    services::{
        files,
        record::{CheckMethod, CheckOptions, CheckRecord, InstanceRecord, Probe, Record},
        thresholds::Thresholds,
    },
};

const GOLDEN: &str = include_str!("../../../../../proto/tests/golden/v5/agent_registration.hex");

fn definition(id: &str) -> Definition {
    Definition {
        id: id.into(),
        service: Name::parse_service("service", "team-a/web").unwrap(),
        kind: InstanceKind::Plain,
        address: None,
        port: 2,
        tags: Vec::new(),
        meta: Vec::new(),
    }
}

fn checks() -> Vec<CheckRecord> {
    let periodic =
        |probe| CheckMethod::Probe { probe, interval: Duration::from_secs(4), timeout: Duration::from_secs(5) };
    let methods = [
        CheckMethod::Ttl(Duration::from_secs(3)),
        periodic(Probe::Tcp { host: "h".into(), port: 6 }),
        periodic(Probe::Http { url: "u".into(), headers: vec![("k".into(), "v".into())], skips_verification: true }),
        CheckMethod::Alias,
        CheckMethod::Maintenance,
    ];

    let check = |method| CheckRecord {
        notes: "n".into(),
        deregister_after: Some(Duration::from_secs(7)),
        is_separate: true,
        ..CheckRecord::new("c".into(), "d".into(), method)
    };
    methods.map(check).into()
}

fn record() -> Record {
    let proxy = ServiceProxy { local_service_port: 8, ..ServiceProxy::default() };
    Record {
        secret: Uuid::from_u128(1),
        service: InstanceRecord { definition: definition("i"), proxy: ServiceProxy::default(), checks: checks() },
        sidecar: Some(InstanceRecord { definition: definition("j"), proxy, checks: Vec::new() }),
        files: Default::default(),
    }
}

#[test]
fn a_registration_without_an_extension_is_read() {
    let bytes = hex::decode(GOLDEN.lines().collect::<String>()).unwrap();

    assert!(files::decode(&bytes).unwrap() == record());
}

#[test]
fn an_extended_registration_matches_its_golden_bytes() {
    let probe =
        Probe::Grpc { host: "h".into(), port: 9, service: "s".into(), uses_tls: true, skips_verification: false };
    let method = CheckMethod::Probe { probe, interval: Duration::from_secs(4), timeout: Duration::from_secs(5) };
    let options =
        CheckOptions { thresholds: Thresholds::new(2, 3, 4), server_name: Some("n".into()), follows_redirects: true };

    let mut record = Record { files: ["a.hcl".into()].into(), ..record() };
    record.service.checks = vec![CheckRecord { options, ..CheckRecord::new("g".into(), "d".into(), method) }];

    let bytes = files::encode(&record).unwrap();
    assert_eq!(hex::encode(&bytes) + "\n", include_str!("../../../../../proto/tests/golden/v6/agent_registration.hex"));
    assert!(files::decode(&bytes).unwrap() == record);
}

#[test]
fn the_maintenance_file_matches_its_golden_bytes() {
    let instance = definition("i");
    let entry = InstanceMaintenance { service: instance.service.clone(), reason: "r".into() };
    let maintenance = Maintenance { node: Some("n".into()), instances: [(instance.key(), entry)].into() };

    let bytes = stored::encode(Kind::AgentMaintenance, Schema::for_level(FeatureLevel::OLDEST), &maintenance).unwrap();
    assert_eq!(hex::encode(&bytes) + "\n", include_str!("../../../../../proto/tests/golden/v6/agent_maintenance.hex"));
    assert_eq!(stored::decode::<Maintenance>(Kind::AgentMaintenance, &bytes).unwrap(), maintenance);
}
