//! Replaces one nftables table of NAT rules, through netlink. The container image has no `nft`.
//!
//! The numbers come from Linux's `uapi/linux/netfilter/nf_tables.h`. Attribute headers are in the host's byte order, and
//! their integer values are big-endian.

use std::io::{self, Read};

use ipnet::IpNet;
use socket2::{Domain, Protocol, Socket, Type};

const AF_NETLINK: i32 = 16;
const NETLINK_NETFILTER: i32 = 12;

const HEADER_BYTES: usize = 16;
/// An error response repeats its request, which has one rule.
const RESPONSE_BYTES_MAX: usize = 8192;
const NLMSG_ERROR: u16 = 2;
const NLM_F_REQUEST: u16 = 1;
const NLM_F_ACK: u16 = 4;
const NLM_F_CREATE: u16 = 0x400;
const NLM_F_APPEND: u16 = 0x800;
const NLA_F_NESTED: u16 = 0x8000;

const SUBSYSTEM: u16 = 10;
const BATCH_BEGIN: u16 = 16;
const BATCH_END: u16 = 17;
const NEW_TABLE: u16 = SUBSYSTEM << 8;
const DELETE_TABLE: u16 = SUBSYSTEM << 8 | 2;
const NEW_CHAIN: u16 = SUBSYSTEM << 8 | 3;
const NEW_RULE: u16 = SUBSYSTEM << 8 | 6;

const NFPROTO_INET: u8 = 1;
const NFPROTO_IPV4: u8 = 2;
const NFPROTO_IPV6: u8 = 10;
const IPPROTO_TCP: u8 = 6;

const VERDICT_REGISTER: u32 = 0;
const REGISTER: u32 = 1;
const NFT_RETURN: i32 = -5;
const META_SKGID: u32 = 11;
const META_NFPROTO: u32 = 15;
const META_L4PROTO: u32 = 16;
const NETWORK_HEADER: u32 = 1;
const TRANSPORT_HEADER: u32 = 2;
const FIB_ADDRESS_TYPE: u32 = 3;
const FIB_DESTINATION: u32 = 2;
const RTN_LOCAL: u32 = 2;

/// Runs before the default priority of destination NAT, -100, which iptables uses.
const CHAIN_PRIORITY: i32 = -110;

pub(super) struct Chain {
    pub name: &'static str,
    pub hook: Hook,
    pub rules: Vec<Rule>,
}

#[derive(Clone, Copy)]
pub(super) enum Hook {
    Prerouting = 0,
    Output = 3,
}

/// A rule for the TCP connections that meet all of its conditions.
pub(super) struct Rule {
    pub conditions: Vec<Condition>,
    pub action: Action,
}

pub(super) enum Condition {
    DestinationPort(u16),
    DestinationIn(IpNet),
    /// The destination is an address of this network namespace.
    LocalDestination,
    /// The socket belongs to this group.
    Group(u32),
}

pub(super) enum Action {
    /// Leaves the connection unchanged.
    Return,
    /// Sends the connection to this local port.
    Redirect(u16),
}

/// Replaces a table for IPv4 and IPv6 in one transaction.
pub(super) fn replace_table(name: &str, chains: &[Chain]) -> io::Result<()> {
    if cfg!(not(target_os = "linux")) {
        return Err(io::ErrorKind::Unsupported.into());
    }

    let mut socket = Socket::new(Domain::from(AF_NETLINK), Type::DGRAM, Some(Protocol::from(NETLINK_NETFILTER)))?;
    socket.set_nonblocking(true)?;
    socket.send(&encode_batch(name, chains))?;

    // The kernel responds within the system call, and sends any errors before the acknowledgement of the last message.
    let mut response = [0; RESPONSE_BYTES_MAX];
    let length = socket.read(&mut response)?;
    check_response(&response[..length])
}

fn check_response(response: &[u8]) -> io::Result<()> {
    let kind = response.get(4..).and_then(<[u8]>::first_chunk).copied().map(u16::from_ne_bytes);
    let error_number = response.get(HEADER_BYTES..).and_then(<[u8]>::first_chunk).copied().map(i32::from_ne_bytes);

    match (kind, error_number) {
        (Some(NLMSG_ERROR), Some(0)) => Ok(()),
        (Some(NLMSG_ERROR), Some(number)) => Err(io::Error::from_raw_os_error(number.saturating_neg())),
        _ => Err(io::Error::other("the kernel's response is not an acknowledgement")),
    }
}

fn encode_batch(name: &str, chains: &[Chain]) -> Vec<u8> {
    let table = text(1, name);

    // Creating the table first lets the deletion succeed in a new network namespace too.
    let mut messages = vec![
        (NEW_TABLE, NLM_F_CREATE, table.clone()),
        (DELETE_TABLE, 0, table.clone()),
        (NEW_TABLE, NLM_F_CREATE, table.clone()),
    ];

    for chain in chains {
        let hook = nested(4, &[number(1, chain.hook as u32), number(2, CHAIN_PRIORITY.cast_unsigned())]);
        messages.push((NEW_CHAIN, NLM_F_CREATE, [table.clone(), text(3, chain.name), hook, text(7, "nat")].concat()));

        for rule in &chain.rules {
            let attributes = [table.clone(), text(2, chain.name), nested(4, &rule.expressions())];
            messages.push((NEW_RULE, NLM_F_CREATE | NLM_F_APPEND, attributes.concat()));
        }
    }

    let mut batch = message(BATCH_BEGIN, 0, 0, SUBSYSTEM, &[]);
    for (index, (kind, flags, attributes)) in messages.iter().enumerate() {
        let acknowledge = if index + 1 == messages.len() { NLM_F_ACK } else { 0 };
        batch.extend(message(*kind, flags | acknowledge, NFPROTO_INET, 0, attributes));
    }
    batch.extend(message(BATCH_END, 0, 0, SUBSYSTEM, &[]));
    batch
}

/// Encodes `struct nlmsghdr`, `struct nfgenmsg` and the attributes.
fn message(kind: u16, flags: u16, family: u8, resource: u16, attributes: &[u8]) -> Vec<u8> {
    let length = u32::try_from(HEADER_BYTES + 4 + attributes.len()).expect("a message has one rule");

    let fields: &[&[u8]] = &[
        &length.to_ne_bytes(),
        &kind.to_ne_bytes(),
        &(NLM_F_REQUEST | flags).to_ne_bytes(),
        &[0; 8], // The sequence number and the sender are unused.
        &[family, 0],
        &resource.to_be_bytes(),
        attributes,
    ];
    fields.concat()
}

impl Rule {
    fn expressions(&self) -> Vec<Vec<u8>> {
        let mut expressions = vec![load_meta(META_L4PROTO), equals(&[IPPROTO_TCP])];
        expressions.extend(self.conditions.iter().flat_map(Condition::expressions));

        match self.action {
            Action::Return => {
                let verdict = nested(2, &[number(1, NFT_RETURN.cast_unsigned())]);
                expressions.push(expression("immediate", &[number(1, VERDICT_REGISTER), nested(2, &[verdict])]));
            }
            Action::Redirect(port) => {
                expressions.push(expression("immediate", &[number(1, REGISTER), data(2, &port.to_be_bytes())]));
                expressions.push(expression("redir", &[number(1, REGISTER)]));
            }
        }
        expressions
    }
}

impl Condition {
    fn expressions(&self) -> Vec<Vec<u8>> {
        match self {
            Self::DestinationPort(port) => vec![load_payload(TRANSPORT_HEADER, 2, 2), equals(&port.to_be_bytes())],
            Self::DestinationIn(IpNet::V4(network)) => {
                match_network(NFPROTO_IPV4, 16, &network.network().octets(), &network.netmask().octets())
            }
            Self::DestinationIn(IpNet::V6(network)) => {
                match_network(NFPROTO_IPV6, 24, &network.network().octets(), &network.netmask().octets())
            }
            Self::LocalDestination => vec![
                expression("fib", &[number(1, REGISTER), number(2, FIB_ADDRESS_TYPE), number(3, FIB_DESTINATION)]),
                equals(&RTN_LOCAL.to_ne_bytes()),
            ],
            Self::Group(group) => vec![load_meta(META_SKGID), equals(&group.to_ne_bytes())],
        }
    }
}

/// Compares the destination address, which is at `offset` in the IP header of this family.
fn match_network(family: u8, offset: u32, network: &[u8], mask: &[u8]) -> Vec<Vec<u8>> {
    let length = u32::try_from(network.len()).expect("an address has at most 16 bytes");
    let no_xor = vec![0; mask.len()];
    let apply_mask = [number(1, REGISTER), number(2, REGISTER), number(3, length), data(4, mask), data(5, &no_xor)];

    vec![
        load_meta(META_NFPROTO),
        equals(&[family]),
        load_payload(NETWORK_HEADER, offset, length),
        expression("bitwise", &apply_mask),
        equals(network),
    ]
}

fn load_meta(key: u32) -> Vec<u8> {
    expression("meta", &[number(1, REGISTER), number(2, key)])
}

fn load_payload(header: u32, offset: u32, length: u32) -> Vec<u8> {
    expression("payload", &[number(1, REGISTER), number(2, header), number(3, offset), number(4, length)])
}

fn equals(value: &[u8]) -> Vec<u8> {
    const NFT_CMP_EQ: u32 = 0;
    expression("cmp", &[number(1, REGISTER), number(2, NFT_CMP_EQ), data(3, value)])
}

fn expression(name: &str, attributes: &[Vec<u8>]) -> Vec<u8> {
    nested(1, &[text(1, name), nested(2, attributes)])
}

fn data(kind: u16, value: &[u8]) -> Vec<u8> {
    nested(kind, &[attribute(1, value)])
}

fn nested(kind: u16, attributes: &[Vec<u8>]) -> Vec<u8> {
    attribute(kind | NLA_F_NESTED, &attributes.concat())
}

fn number(kind: u16, value: u32) -> Vec<u8> {
    attribute(kind, &value.to_be_bytes())
}

fn text(kind: u16, value: &str) -> Vec<u8> {
    attribute(kind, &[value.as_bytes(), &[0]].concat())
}

/// Each attribute starts with its length and its type, and is padded to four bytes.
fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = u16::try_from(4 + value.len()).expect("a rule has few conditions");

    let mut encoded = [&length.to_ne_bytes(), &kind.to_ne_bytes(), value].concat();
    encoded.resize(encoded.len().next_multiple_of(4), 0);
    encoded
}
