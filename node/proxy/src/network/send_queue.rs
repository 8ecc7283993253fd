//! Reads the state of a TCP socket's send queue from Linux, through sock_diag(7). The socket option `TCP_INFO` has the
//! same data, but neither socket2 nor rustix offers it without unsafe code.

use std::{
    io::{self, Read},
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use socket2::{Domain, Protocol, Socket, Type};

const AF_NETLINK: i32 = 16;
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
const IPPROTO_TCP: u8 = 6;
const NETLINK_SOCK_DIAG: i32 = 4;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
/// The attribute that contains `struct tcp_info`.
const INET_DIAG_INFO: u16 = 2;

/// The size of `struct nlmsghdr` and `struct inet_diag_req_v2`.
const REQUEST_BYTES: u32 = 72;
const RESPONSE_BYTES_MAX: usize = 1024;

// Offsets in a response, which consists of `struct nlmsghdr`, `struct inet_diag_msg` and attributes.
const MESSAGE_TYPE_OFFSET: usize = 4;
const ERROR_OFFSET: usize = 16;
const RETRIES_OFFSET: usize = 19;
const QUEUED_BYTES_OFFSET: usize = 76;
const ATTRIBUTES_OFFSET: usize = 88;
/// The offset of `tcpi_last_ack_recv` from the start of its attribute.
const LAST_ACK_OFFSET: usize = 60;

#[derive(Clone, Copy, Debug)]
pub(super) struct SendQueue {
    /// The bytes that the peer has not acknowledged, including those that are not sent yet.
    pub(super) queued_bytes: u32,
    /// The number of consecutive retransmissions or window probes without a response.
    pub(super) unanswered_retries: u8,
    pub(super) since_last_ack: Duration,
}

impl SendQueue {
    /// Queries the connection between two addresses. The kernel responds within the system call, so this never blocks.
    pub(super) fn query(local: SocketAddr, peer: SocketAddr) -> io::Result<Self> {
        if cfg!(not(target_os = "linux")) {
            return Err(io::ErrorKind::Unsupported.into());
        }

        let mut socket = Socket::new(Domain::from(AF_NETLINK), Type::DGRAM, Some(Protocol::from(NETLINK_SOCK_DIAG)))?;
        socket.set_nonblocking(true)?;
        socket.send(&encode_request(local, peer))?;

        let mut response = [0; RESPONSE_BYTES_MAX];
        let length = socket.read(&mut response)?;
        Self::parse(&response[..length])
    }

    fn parse(response: &[u8]) -> io::Result<Self> {
        if u16::from_ne_bytes(field(response, MESSAGE_TYPE_OFFSET)?) != SOCK_DIAG_BY_FAMILY {
            let error_number = i32::from_ne_bytes(field(response, ERROR_OFFSET)?);
            return Err(io::Error::from_raw_os_error(error_number.saturating_neg()));
        }

        // Each attribute starts with its length and its type, and is padded to four bytes.
        let mut attribute = ATTRIBUTES_OFFSET;
        while u16::from_ne_bytes(field(response, attribute + 2)?) != INET_DIAG_INFO {
            let length = u16::from_ne_bytes(field(response, attribute)?);
            attribute += usize::from(length.max(1)).next_multiple_of(4);
        }

        let last_ack_millis = u32::from_ne_bytes(field(response, attribute + LAST_ACK_OFFSET)?);
        Ok(Self {
            queued_bytes: u32::from_ne_bytes(field(response, QUEUED_BYTES_OFFSET)?),
            unanswered_retries: u8::from_ne_bytes(field(response, RETRIES_OFFSET)?),
            since_last_ack: Duration::from_millis(last_ack_millis.into()),
        })
    }
}

fn encode_request(local: SocketAddr, peer: SocketAddr) -> Vec<u8> {
    let (family, interface) = match peer {
        SocketAddr::V4(_) => (AF_INET, 0),
        SocketAddr::V6(peer) => (AF_INET6, peer.scope_id()),
    };

    let fields: &[&[u8]] = &[
        &REQUEST_BYTES.to_ne_bytes(),
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &[0; 8], // The sequence number and the sender are unused.
        &[family, IPPROTO_TCP, 1 << (INET_DIAG_INFO - 1), 0],
        &[0xff; 4], // Any TCP state.
        &local.port().to_be_bytes(),
        &peer.port().to_be_bytes(),
        &padded_octets(local.ip()),
        &padded_octets(peer.ip()),
        &interface.to_ne_bytes(),
        &[0xff; 8], // INET_DIAG_NOCOOKIE
    ];
    fields.concat()
}

fn padded_octets(address: IpAddr) -> [u8; 16] {
    match address {
        IpAddr::V4(address) => (u128::from(address.to_bits()) << 96).to_be_bytes(),
        IpAddr::V6(address) => address.octets(),
    }
}

fn field<const BYTES: usize>(response: &[u8], offset: usize) -> io::Result<[u8; BYTES]> {
    let bytes = response.get(offset..).and_then(<[u8]>::first_chunk);
    bytes.copied().ok_or_else(|| io::Error::other("the kernel's socket diagnostics are incomplete"))
}
