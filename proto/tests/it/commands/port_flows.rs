//! The commands and the records of the traffic to transparent pods, and of dropped traffic.

use carrack_authority::{
    Command,
    access::dropped_traffic::TrafficScope,
    id::Revision,
    state::StateRecord,
    time::Timestamp,
    transparent::edge::{EdgeClient, PortEdge, PortFlow, PortObservation},
};

use super::name;

fn observation(client: EdgeClient, address: Option<&str>) -> PortObservation {
    let edge = PortEdge { namespace: "shop".into(), account: "web".into(), service: name("web"), port: 80, client };
    PortObservation { edge, address: address.map(|text| text.parse().unwrap()), is_http: true }
}

pub(crate) fn commands() -> Vec<Command> {
    vec![
        Command::NotePortFlows(vec![
            observation(EdgeClient::Mtls(name("api")), None),
            observation(EdgeClient::DeniedRequests(name("api")), None),
            observation(EdgeClient::Plaintext, Some("10.0.0.1")),
            observation(EdgeClient::LeftoverPlaintext, Some("fd00::1")),
        ]),
        Command::NoteDroppedTraffic(vec![TrafficScope::Pairs("team".into()), TrafficScope::Edges("shop".into())]),
    ]
}

pub(crate) fn records() -> Vec<StateRecord> {
    let observation = observation(EdgeClient::Plaintext, Some("10.0.0.1"));
    vec![
        StateRecord::PortFlow(PortFlow { observation, last_at: Timestamp(5), modified: Revision(6) }.into()),
        StateRecord::DroppedTraffic(TrafficScope::Edges("shop".into()), Timestamp(5)),
    ]
}
