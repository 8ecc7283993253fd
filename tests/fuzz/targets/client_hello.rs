//! The gateway reads the same server name however the input is split into reads, and loses no byte.

#![no_main]

use carrack_proxy::tls::client_hello::{ClientHello, ClientHelloParser};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|sent: &[u8]| {
    let whole = parse(sent, sent.len().max(1));
    if let Some(ClientHello { records, rest, .. }) = &whole {
        assert_eq!([&records[..], rest].concat(), sent);
        assert!(parse(records, records.len()).is_some(), "the records do not contain the ClientHello");
    }

    let name = whole.map(|hello| hello.server_name);
    for chunk_bytes in [1, 7, 2 + sent.len() % 61] {
        assert_eq!(parse(sent, chunk_bytes).map(|hello| hello.server_name), name, "{chunk_bytes} bytes per read");
    }
});

fn parse(sent: &[u8], chunk_bytes: usize) -> Option<ClientHello> {
    let mut parser = ClientHelloParser::default();
    sent.chunks(chunk_bytes).find_map(|chunk| parser.push(chunk).transpose())?.ok()
}
