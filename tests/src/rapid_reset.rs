//! Builds the HTTP/2 rapid reset traffic of CVE-2023-44487, and parses the `GOAWAY` frame that the server responds
//! with.

/// The HTTP/2 error code for a peer that generates excessive load (RFC 9113 section 7).
pub const ENHANCE_YOUR_CALM: u32 = 11;
/// Number of streams to reset. It is far above the server's limit.
const RESETS: u32 = 2_000;
/// HTTP/2 frame types (RFC 9113 section 6).
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;

/// Returns the bytes of a client connection that resets each stream right after opening it.
pub fn connection() -> Vec<u8> {
    let mut bytes = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(), frame(SETTINGS, 0, 0, &[])].concat();
    for stream in (1..2 * RESETS).step_by(2) {
        // Entries 2, 6 and 4 of the HPACK static table are GET, http and /. The flags are END_HEADERS and END_STREAM.
        bytes.extend(frame(HEADERS, 0b101, stream, &[0x82, 0x86, 0x84]));
        bytes.extend(frame(RST_STREAM, 0, stream, &8_u32.to_be_bytes()));
    }
    bytes
}

fn frame(kind: u8, flags: u8, stream: u32, body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(body.len()).expect("the frame is too long").to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), body].concat()
}

/// Returns the error code of the first `GOAWAY` frame in `response`, if there is a complete one.
///
/// # Panics
/// Never panics: the slice that is converted always has four bytes.
pub fn goaway_code(response: &[u8]) -> Option<u32> {
    let mut rest = response;
    while let Some((head, after)) = rest.split_at_checked(9) {
        let length = usize::from(head[0]) << 16 | usize::from(head[1]) << 8 | usize::from(head[2]);
        let (body, after) = after.split_at_checked(length)?;

        if head[3] == GOAWAY {
            return body
                .get(4..8)
                .map(|code| u32::from_be_bytes(code.try_into().expect("the error code is not four bytes")));
        }

        rest = after;
    }
    None
}
