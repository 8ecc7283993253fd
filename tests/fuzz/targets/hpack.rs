//! The HPACK rewriter of the Workload API socket gives the same output however the input is split into reads.

#![no_main]

use carrack_agent_api::socket::authority_header::AuthorityRewriter;
use libfuzzer_sys::fuzz_target;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

fuzz_target!(|frames: &[u8]| {
    let sent = [PREFACE, frames].concat();
    let whole = rewrite(&sent, sent.len());
    for chunk_bytes in [1, 7, 2 + frames.len() % 61] {
        assert_eq!(rewrite(&sent, chunk_bytes), whole, "the output differs with {chunk_bytes} bytes per read");
    }

    // Only the payloads of HEADERS and CONTINUATION frames may change.
    let mut offset = PREFACE.len();
    let mut restored = whole;
    while let Some(&[high, middle, low, kind, ..]) = sent.get(offset..offset + 9) {
        let length = usize::from(high) << 16 | usize::from(middle) << 8 | usize::from(low);
        let payload = offset + 9..sent.len().min(offset + 9 + length);
        offset = payload.end;
        if matches!(kind, 1 | 9) {
            restored[payload.clone()].copy_from_slice(&sent[payload]);
        }
    }
    assert_eq!(restored, sent);
});

fn rewrite(sent: &[u8], chunk_bytes: usize) -> Vec<u8> {
    let mut bytes = sent.to_vec();
    let mut rewriter = AuthorityRewriter::default();
    bytes.chunks_mut(chunk_bytes).for_each(|chunk| rewriter.rewrite(chunk));
    bytes
}
