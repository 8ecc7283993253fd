//! Pins the format of a registration's file, which an upgraded agent must still read.

use std::time::Duration;

use carrack_authority::{
    catalog::{Definition, InstanceKind},
    levels::CATALOG,
    spiffe::Name,
};
use carrack_client::catalog::ServiceProxy;
use carrack_proto::stored::{self, Kind, Schema};
use uuid::Uuid;

use crate::services::record::{CheckMethod, CheckRecord, InstanceRecord, Probe, Record};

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

#[test]
fn a_registration_matches_its_golden_bytes() {
    let proxy = ServiceProxy { local_service_port: 8, ..ServiceProxy::default() };
    let record = Record {
        secret: Uuid::from_u128(1),
        service: InstanceRecord { definition: definition("i"), proxy: ServiceProxy::default(), checks: checks() },
        sidecar: Some(InstanceRecord { definition: definition("j"), proxy, checks: Vec::new() }),
    };

    let bytes = stored::encode(Kind::AgentRegistration, Schema::for_level(CATALOG), &record).unwrap();
    let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();

    assert_eq!(hex, GOLDEN.lines().collect::<String>());
    assert!(stored::decode::<Record>(Kind::AgentRegistration, &bytes).unwrap() == record);
}
