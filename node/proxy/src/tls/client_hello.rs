//! Reads the server name and the ALPN names from a TLS ClientHello without responding to it, so that the connection can be forwarded.

use rustls::server::Acceptor;

/// Maximum size of a ClientHello with its record headers. One with a post-quantum key share has about 2 KiB.
pub const HELLO_BYTES_MAX: usize = 32 << 10;
/// A record with the fatal alert `unrecognized_name` (RFC 8446 section 6).
pub const UNRECOGNIZED_NAME_ALERT: [u8; 7] = [21, 3, 3, 0, 2, 2, 112];
const HANDSHAKE_RECORD: u8 = 22;
const RECORD_HEADER_BYTES: usize = 5;

/// The start of a TLS connection, exactly as the client sent it.
#[derive(Debug, PartialEq, Eq)]
pub struct ClientHello {
    /// The SNI, in lowercase.
    pub server_name: Option<String>,
    /// The ALPN names that the client offers.
    pub protocols: Vec<Vec<u8>>,
    /// The records that contain the ClientHello.
    pub records: Vec<u8>,
    /// The bytes that have arrived after those records, such as early data.
    pub rest: Vec<u8>,
}

#[derive(Debug, thiserror::Error)]
pub enum ClientHelloError {
    #[error("the connection does not start with a ClientHello of TLS 1.2 or 1.3: {0}")]
    Invalid(String),
    #[error("the ClientHello is larger than {HELLO_BYTES_MAX} bytes")]
    TooLarge,
}

/// Parses a ClientHello that can be split across any number of reads and TLS records.
#[derive(Default)]
pub struct ClientHelloParser {
    acceptor: Acceptor,
    received: Vec<u8>,
}

impl ClientHelloParser {
    /// Adds the next bytes of the connection. Returns `None` while the ClientHello is incomplete.
    pub fn push(&mut self, bytes: &[u8]) -> Result<Option<ClientHello>, ClientHelloError> {
        let mut unread = &bytes[..bytes.len().min(HELLO_BYTES_MAX.saturating_sub(self.received.len()))];
        self.received.extend_from_slice(bytes);

        while !unread.is_empty() {
            self.acceptor.read_tls(&mut unread).map_err(|error| ClientHelloError::Invalid(error.to_string()))?;
            let accepted = self.acceptor.accept().map_err(|(error, _)| ClientHelloError::Invalid(error.to_string()))?;
            if let Some(accepted) = accepted {
                let server_name = accepted.client_hello().server_name().map(str::to_ascii_lowercase);
                let protocols = accepted.client_hello().alpn().into_iter().flatten().map(<[u8]>::to_vec).collect();

                let mut records = std::mem::take(&mut self.received);
                let rest = records.split_off(leading_handshake_bytes(&records));
                return Ok(Some(ClientHello { server_name, protocols, records, rest }));
            }
        }

        if self.received.len() < HELLO_BYTES_MAX { Ok(None) } else { Err(ClientHelloError::TooLarge) }
    }
}

/// Returns the length of the complete handshake records at the start of `bytes`.
fn leading_handshake_bytes(bytes: &[u8]) -> usize {
    let mut rest = bytes;
    while let [HANDSHAKE_RECORD, _, _, high, low, ..] = *rest
        && let Some(next) = rest.get(RECORD_HEADER_BYTES + usize::from(u16::from_be_bytes([high, low]))..)
    {
        rest = next;
    }
    bytes.len() - rest.len()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rustls::{ClientConfig, ClientConnection, RootCertStore};

    use super::*;

    /// Returns a ClientHello in records of at most `record_bytes`.
    fn hello(name: &'static str, record_bytes: Option<usize>) -> Vec<u8> {
        let mut config = ClientConfig::builder().with_root_certificates(RootCertStore::empty()).with_no_client_auth();
        config.max_fragment_size = record_bytes;

        let mut bytes = Vec::new();
        let mut client = ClientConnection::new(Arc::new(config), name.try_into().unwrap()).unwrap();
        while client.wants_write() {
            client.write_tls(&mut bytes).unwrap();
        }
        bytes
    }

    fn parse(bytes: &[u8], read_bytes: usize) -> Result<Option<ClientHello>, ClientHelloError> {
        let mut parser = ClientHelloParser::default();
        bytes.chunks(read_bytes).find_map(|chunk| parser.push(chunk).transpose()).transpose()
    }

    #[test]
    fn the_name_is_read_from_any_split_into_records_and_reads() {
        for (record_bytes, read_bytes) in [(None, 1), (None, 9000), (Some(32), 1), (Some(32), 7), (Some(32), 9000)] {
            let records = hello("Web_1.example.org", record_bytes);
            assert_eq!(parse(&records[..records.len() - 1], read_bytes).unwrap(), None);

            let parsed = parse(&records, read_bytes).unwrap();
            assert_eq!(
                parsed,
                Some(ClientHello {
                    server_name: Some("web_1.example.org".into()),
                    protocols: vec![],
                    records,
                    rest: vec![]
                })
            );
        }
    }

    #[test]
    fn early_data_is_separated_from_the_hello() {
        let records = hello("127.0.0.1", None);
        let rest = b"\x14\x03\x03\x00\x01\x01\x17\x03\x03\x00\x09ab".to_vec();

        let parsed = parse(&[&records[..], &rest].concat(), 9000).unwrap();
        assert_eq!(parsed, Some(ClientHello { server_name: None, protocols: vec![], records, rest }));
    }

    #[test]
    fn other_protocols_and_oversized_hellos_are_rejected() {
        for other in [&b"GET / HTTP/1.1\r\n"[..], b"SSH-2.0-x\r\n", b"\x16\x03\x01\x00\x04\x02\x00\x00\x00"] {
            assert!(matches!(parse(other, 100), Err(ClientHelloError::Invalid(_))), "{other:?}");
        }

        let start = b"\x16\x03\x01\x00\x04\x01\x00\xff\x00";
        let endless = [&start[..], &b"\x16\x03\x01\x00\x02ab".repeat(HELLO_BYTES_MAX)].concat();
        assert!(matches!(parse(&endless, 1000), Err(ClientHelloError::TooLarge)));
    }
}
