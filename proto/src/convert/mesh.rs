//! Converts the messages of transparent mTLS.

use std::{net::IpAddr, num::NonZeroU16};

use bytes::Bytes;
use carrack_authority::{
    spiffe::Name,
    transparent::{
        backend::Backend,
        policy::{InboundPolicy, MeshMode, PlaintextPorts},
    },
};
use prost::Message;

use super::{
    catalog::{ip_from_wire, ip_to_wire},
    wan::{MalformedMessage, malformed_field, service_from_wire},
};
use crate::mesh::{self, policy::Mode, port_use::Client};

/// One client of one port, as a transparent pod's proxy has seen it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PortUse {
    pub port: u16,
    pub is_http: bool,
    pub client: PortClient,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PortClient {
    Mtls(Name),
    /// The service has sent a request that HTTP rules deny.
    DeniedRequests(Name),
    NewPlaintext(IpAddr),
    /// The client keeps a plaintext connection open.
    OpenPlaintext(IpAddr),
    /// The port has had more plaintext clients than a report lists.
    OmittedPlaintext,
    /// The pod has had more clients than a report lists.
    Omitted,
}

/// The clients that a transparent pod has had since its last report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PortReport {
    pub service: Name,
    /// The pod's service account.
    pub account: String,
    pub uses: Vec<PortUse>,
}

/// Encodes a message for a `bytes` field of the agent's protocol.
pub fn encode(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
}

pub fn decode<M: Message + Default>(bytes: &[u8]) -> Result<M, MalformedMessage> {
    M::decode(bytes).map_err(|error| malformed_field("embedded message", error))
}

pub fn policy_to_wire(policy: &InboundPolicy, version: u64) -> mesh::Policy {
    let mode = match policy.mode {
        MeshMode::Permissive => Mode::Permissive,
        MeshMode::Strict => Mode::Strict,
    };
    mesh::Policy { mode: mode.into(), plaintext_ports: policy.plaintext_ports.to_string(), version }
}

/// Returns `None` for a mode that this release does not know.
pub fn policy_from_wire(policy: &mesh::Policy) -> Option<InboundPolicy> {
    let mode = match policy.mode() {
        Mode::Permissive => MeshMode::Permissive,
        Mode::Strict => MeshMode::Strict,
        Mode::Unspecified => return None,
    };
    Some(InboundPolicy { mode, plaintext_ports: PlaintextPorts::parse(&policy.plaintext_ports).0 })
}

pub fn backend_to_wire(backend: &Backend) -> mesh::Backend {
    mesh::Backend {
        identities: backend.identities.iter().map(ToString::to_string).collect(),
        plaintext_ports: backend.plaintext_ports.iter().copied().map(u32::from).collect(),
    }
}

pub fn backend_from_wire(backend: &mesh::Backend) -> Result<Backend, MalformedMessage> {
    let identities = backend.identities.iter().map(|name| service_from_wire("identity", name));
    let ports = backend.plaintext_ports.iter().copied().map(port_from_wire);

    Ok(Backend { identities: identities.collect::<Result<_, _>>()?, plaintext_ports: ports.collect::<Result<_, _>>()? })
}

fn port_from_wire(number: u32) -> Result<u16, MalformedMessage> {
    let port = u16::try_from(number).and_then(NonZeroU16::try_from);
    port.map(NonZeroU16::get).map_err(|error| malformed_field("port", error))
}

pub fn port_report_to_wire(report: &PortReport) -> mesh::PortReport {
    let uses = report.uses.iter().map(|PortUse { port, is_http, client }| {
        let client = match client {
            PortClient::Mtls(service) => Client::Mtls(service.to_string()),
            PortClient::DeniedRequests(service) => Client::DeniedRequests(service.to_string()),
            PortClient::NewPlaintext(address) => Client::NewPlaintext(ip_to_wire(*address)),
            PortClient::OpenPlaintext(address) => Client::OpenPlaintext(ip_to_wire(*address)),
            PortClient::OmittedPlaintext => Client::OmittedPlaintext(true),
            PortClient::Omitted => Client::Omitted(true),
        };
        mesh::PortUse { port: (*port).into(), is_http: *is_http, client: Some(client) }
    });

    mesh::PortReport { service: report.service.to_string(), account: report.account.clone(), uses: uses.collect() }
}

/// Skips the kinds of clients that this release does not know.
pub fn port_report_from_wire(report: mesh::PortReport) -> Result<PortReport, MalformedMessage> {
    let mut uses = Vec::new();
    for mesh::PortUse { port, is_http, client } in report.uses {
        let client = match client {
            Some(Client::Mtls(service)) => PortClient::Mtls(service_from_wire("client", &service)?),
            Some(Client::DeniedRequests(service)) => PortClient::DeniedRequests(service_from_wire("client", &service)?),
            Some(Client::NewPlaintext(address)) => PortClient::NewPlaintext(ip_from_wire(&address)?),
            Some(Client::OpenPlaintext(address)) => PortClient::OpenPlaintext(ip_from_wire(&address)?),
            Some(Client::OmittedPlaintext(_)) => PortClient::OmittedPlaintext,
            Some(Client::Omitted(_)) => PortClient::Omitted,
            None => continue,
        };
        uses.push(PortUse { port: port_from_wire(port)?, is_http, client });
    }

    Ok(PortReport { service: service_from_wire("service", &report.service)?, account: report.account, uses })
}
