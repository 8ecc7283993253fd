//! HTTP/2 streams that are reset as soon as they are opened (CVE-2023-44487), and how the peer ends the connection on
//! which they come.

/// HTTP/2's code for a peer that asks too much (RFC 9113 section 7).
pub const ENHANCE_YOUR_CALM: u32 = 11;
/// Far more than a server takes of streams that are reset at once.
const RESETS: u32 = 2_000;
/// The kinds of frames that are written and looked for here (RFC 9113 section 6).
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;

/// A whole connection of such streams.
pub fn connection() -> Vec<u8> {
    let mut bytes = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(), frame(SETTINGS, 0, 0, &[])].concat();
    for stream in (1..2 * RESETS).step_by(2) {
        // GET, http, /: entries 2, 6 and 4 of HPACK's table. The head is whole, and so is the request.
        bytes.extend(frame(HEADERS, 0b101, stream, &[0x82, 0x86, 0x84]));
        bytes.extend(frame(RST_STREAM, 0, stream, &8_u32.to_be_bytes()));
    }
    bytes
}

fn frame(kind: u8, flags: u8, stream: u32, body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(body.len()).expect("it is short").to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), body].concat()
}

/// The code with which the peer ended the connection, in what it answered.
///
/// # Panics
/// Panics if a frame that ends the connection is cut.
pub fn code_of_end(answer: &[u8]) -> Option<u32> {
    let mut rest = answer;
    while let Some((head, after)) = rest.split_at_checked(9) {
        let length = usize::from(head[0]) << 16 | usize::from(head[1]) << 8 | usize::from(head[2]);
        let (body, after) = after.split_at_checked(length)?;
        if head[3] == GOAWAY {
            return body.get(4..8).map(|code| u32::from_be_bytes(code.try_into().expect("four bytes")));
        }
        rest = after;
    }
    None
}
