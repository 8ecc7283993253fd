//! Works around gRPC clients that send the socket's path as the `:authority` header. grpc-java sends the path as it is.
//! gRPC's C library, which the Python and C++ clients use, encodes each `/` as `%2F`. Our HTTP/2 library rejects both
//! forms and would fail every request, so this module replaces the invalid characters in the received bytes. The agent
//! never reads the header.

mod fields;

use self::fields::HeaderScanner;

/// Length of the connection preface that a client sends before its first frame (RFC 9113 section 3.4).
const PREFACE_BYTES: usize = 24;
const FRAME_HEADER_BYTES: usize = 9;
/// The frame types that carry header blocks, and the flags of a HEADERS frame (RFC 9113 sections 6.2 and 6.10).
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;

/// Rewrites `:authority` in the bytes that one connection receives. Public for the `hpack` fuzz target.
pub struct AuthorityRewriter {
    preface: usize,
    header: Vec<u8>,
    /// Number of payload bytes that remain in the current frame.
    remaining: usize,
    /// Set if the current frame carries a header block fragment.
    block: Option<HeaderFraming>,
    fields: HeaderScanner,
}

/// The padding and priority fields that surround the header block fragment in one frame.
struct HeaderFraming {
    /// Whether the Pad Length byte, which starts the payload, has yet to be read.
    is_padded: bool,
    priority: usize,
    padding: usize,
}

impl Default for AuthorityRewriter {
    fn default() -> Self {
        Self::new()
    }
}

impl AuthorityRewriter {
    pub(super) fn new() -> Self {
        let header = Vec::with_capacity(FRAME_HEADER_BYTES);
        Self { preface: PREFACE_BYTES, header, remaining: 0, block: None, fields: HeaderScanner::default() }
    }

    /// Rewrites the next bytes of the connection in place.
    pub fn rewrite(&mut self, mut bytes: &mut [u8]) {
        while !bytes.is_empty() {
            let count = if self.preface > 0 {
                let count = self.preface.min(bytes.len());
                self.preface -= count;
                count
            } else if self.remaining > 0 {
                self.read_payload(bytes)
            } else {
                self.read_header_byte(bytes[0]);
                1
            };
            bytes = &mut bytes[count..];
        }
    }

    /// Processes the bytes that belong to the current frame's payload, and returns their number.
    fn read_payload(&mut self, bytes: &mut [u8]) -> usize {
        let count = self.remaining.min(bytes.len());
        if let Some(block) = &mut self.block {
            for (offset, byte) in bytes[..count].iter_mut().enumerate() {
                block.read(self.remaining - offset, byte, &mut self.fields);
            }
        }

        self.remaining -= count;
        count
    }

    /// Buffers one byte of a frame header, and starts the frame once its header is complete.
    fn read_header_byte(&mut self, byte: u8) {
        self.header.push(byte);

        if let [high, middle, low, kind, flags, _, _, _, _] = self.header[..] {
            self.remaining = usize::from(high) << 16 | usize::from(middle) << 8 | usize::from(low);
            self.begin_frame(kind, flags);
            self.header.clear();
        }
    }

    fn begin_frame(&mut self, kind: u8, flags: u8) {
        // A CONTINUATION frame resumes where the previous frame ended, even in the middle of a header field.
        let flags = if kind == HEADERS { flags } else { 0 };
        if kind == HEADERS {
            self.fields = HeaderScanner::default();
        }

        self.block = [HEADERS, CONTINUATION].contains(&kind).then_some(HeaderFraming {
            is_padded: flags & PADDED != 0,
            priority: if flags & PRIORITY != 0 { PRIORITY_BYTES } else { 0 },
            padding: 0,
        });
    }
}

impl HeaderFraming {
    /// Processes the next payload byte. `remaining` is the number of remaining payload bytes, including this one.
    fn read(&mut self, remaining: usize, byte: &mut u8, fields: &mut HeaderScanner) {
        if std::mem::take(&mut self.is_padded) {
            self.padding = usize::from(*byte);
        } else if self.priority > 0 {
            self.priority -= 1;
        } else if remaining > self.padding {
            fields.read(byte);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let length = u8::try_from(payload.len()).unwrap();
        [&[0, 0, length, kind, flags, 0, 0, 0, 1], payload].concat()
    }

    /// Asserts that the `sent` frames are rewritten to `expected`, regardless of how the bytes are split into reads.
    #[track_caller]
    fn assert_rewritten(sent: &[Vec<u8>], expected: &[Vec<u8>]) {
        let with_preface = |frames: &[Vec<u8>]| [&[b'P'; PREFACE_BYTES], &*frames.concat()].concat();
        let sent = with_preface(sent);
        let expected = with_preface(expected);

        for size in [1, 2, 7, sent.len()] {
            let mut received = sent.clone();
            let mut rewriter = AuthorityRewriter::new();
            received.chunks_mut(size).for_each(|chunk| rewriter.rewrite(chunk));
            assert_eq!(received, expected, "{size} bytes at a time");
        }
    }

    #[test]
    fn percent_signs_are_replaced_only_in_the_authority_header() {
        for path in ["run%2Fcarrack%2Fagent.sock", "try%2Fdc1%2Fagent.sock", "%2Flink%2Fto%2Fagent.sock"] {
            let length = u8::try_from(path.len()).unwrap();
            // gRPC's C library sends literal header names instead of table indexes.
            let headers = |path: &str| {
                let before = b"\x40\x05:path\x04/%2F\x40\x0a:authority".as_slice();
                [before, &[length], path.as_bytes(), b"\x83\x40\x0a:authoritz\x03a%b\x40\x03a%b\x03c%d"].concat()
            };
            let first = frame(4, 0, b"");
            let data = frame(0, 0, path.as_bytes());
            let frames = |path: &str| [first.clone(), frame(HEADERS, 4, &headers(path)), data.clone()];

            assert_rewritten(&frames(path), &frames(&path.replace('%', "-")));
        }
    }

    #[test]
    fn an_unescaped_socket_path_becomes_a_valid_authority() {
        let frames = |path: &str| {
            let length = u8::try_from(path.len()).unwrap();
            [frame(HEADERS, 4, &[&[0x41, length], path.as_bytes(), b"\x44\x04/a/b"].concat())]
        };

        for (path, expected) in [("/run/agent.sock", "-run-agent.sock"), ("/a b/[c:d:é?#@", "-a-b--c-d------")] {
            assert_rewritten(&frames(path), &frames(expected));
            expected.parse::<axum::http::uri::Authority>().unwrap();
        }
    }

    #[test]
    fn headers_are_found_in_padded_and_in_continued_frames() {
        let frames = |character: &str| {
            let start = [b"\x03\0\0\0\0%\x83\x01\x06a".as_slice(), character.as_bytes(), b"%%%"].concat();
            let rest = ["2Fb", character].concat();
            [frame(HEADERS, PADDED | PRIORITY, &start), frame(CONTINUATION, 4, rest.as_bytes())]
        };

        assert_rewritten(&frames("%"), &frames("-"));
    }
}
