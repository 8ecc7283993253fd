//! The authority of gRPC's C library, which Python and C++ use: on a unix socket it is the path by which the program names the socket, with each
//! `/` as `%2F`. The HTTP/2 library here takes no `%` there, and would end every request. So it reads `-` in its place.

mod fields;

use self::fields::Fields;

/// What a client sends before the first frame (RFC 9113 section 3.4).
const PREFACE_BYTES: usize = 24;
const FRAME_HEADER_BYTES: usize = 9;
/// The types of frames with headers in them, and what the flags of the first say (RFC 9113 sections 6.2 and 6.10).
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;

/// Rewrites `:authority` in the bytes that one connection receives. Public for the `hpack` fuzz target.
pub struct Authority {
    preface: usize,
    header: Vec<u8>,
    /// What is left of the present frame.
    left: usize,
    /// What it has, if that is headers.
    block: Option<Block>,
    fields: Fields,
}

/// What stands around the headers of one frame.
struct Block {
    /// Whether its first byte is still to come, which says how much padding ends it.
    is_padded: bool,
    priority: usize,
    padding: usize,
}

impl Default for Authority {
    fn default() -> Self {
        Self::new()
    }
}

impl Authority {
    pub(super) fn new() -> Self {
        let header = Vec::with_capacity(FRAME_HEADER_BYTES);
        Self { preface: PREFACE_BYTES, header, left: 0, block: None, fields: Fields::default() }
    }

    /// Rewrites the next bytes of the connection in place.
    pub fn read(&mut self, mut bytes: &mut [u8]) {
        while !bytes.is_empty() {
            let count = if self.preface > 0 {
                let count = self.preface.min(bytes.len());
                self.preface -= count;
                count
            } else if self.left > 0 {
                let count = self.left.min(bytes.len());
                if let Some(block) = &mut self.block {
                    for (read, byte) in bytes[..count].iter_mut().enumerate() {
                        block.read(self.left - read, byte, &mut self.fields);
                    }
                }
                self.left -= count;
                count
            } else {
                self.header.push(bytes[0]);
                if let [a, b, c, kind, flags, _, _, _, _] = self.header[..] {
                    self.left = usize::from(a) << 16 | usize::from(b) << 8 | usize::from(c);
                    self.begin(kind, flags);
                    self.header.clear();
                }
                1
            };
            bytes = &mut bytes[count..];
        }
    }

    fn begin(&mut self, kind: u8, flags: u8) {
        // A continuation goes on where the frame before has ended, in the midst of a field too.
        let flags = if kind == HEADERS { flags } else { 0 };
        if kind == HEADERS {
            self.fields = Fields::default();
        }
        self.block = [HEADERS, CONTINUATION].contains(&kind).then_some(Block {
            is_padded: flags & PADDED != 0,
            priority: if flags & PRIORITY != 0 { PRIORITY_BYTES } else { 0 },
            padding: 0,
        });
    }
}

impl Block {
    /// Takes the next byte of the frame, of which so many are left with it.
    fn read(&mut self, left: usize, byte: &mut u8, fields: &mut Fields) {
        if std::mem::take(&mut self.is_padded) {
            self.padding = usize::from(*byte);
        } else if self.priority > 0 {
            self.priority -= 1;
        } else if left > self.padding {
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

    /// The frames as they are read, however the bytes come.
    #[track_caller]
    fn expect(sent: &[Vec<u8>], expected: &[Vec<u8>]) {
        let whole = |frames: &[Vec<u8>]| [&[b'P'; PREFACE_BYTES], &*frames.concat()].concat();
        let (sent, expected) = (whole(sent), whole(expected));
        for size in [1, 2, 7, sent.len()] {
            let (mut read, mut authority) = (sent.clone(), Authority::new());
            read.chunks_mut(size).for_each(|chunk| authority.read(chunk));
            assert_eq!(read, expected, "{size} bytes at a time");
        }
    }

    #[test]
    fn only_the_authority_is_mended_by_whatever_path_the_program_names_the_socket() {
        for path in ["run%2Fcarrack%2Fagent.sock", "try%2Fdc1%2Fagent.sock", "%2Flink%2Fto%2Fagent.sock"] {
            let length = u8::try_from(path.len()).unwrap();
            // As gRPC's C library writes them: with the names.
            let headers = |path: &str| {
                let before = b"\x40\x05:path\x04/%2F\x40\x0a:authority".as_slice();
                [before, &[length], path.as_bytes(), b"\x83\x40\x0a:authoritz\x03a%b\x40\x03a%b\x03c%d"].concat()
            };
            let (first, data) = (frame(4, 0, b""), frame(0, 0, path.as_bytes()));
            let frames = |path: &str| [first.clone(), frame(HEADERS, 4, &headers(path)), data.clone()];
            expect(&frames(path), &frames(&path.replace('%', "-")));
        }
    }

    #[test]
    fn headers_are_found_in_padded_and_in_continued_frames() {
        let frames = |sign: &str| {
            let begun = [b"\x03\0\0\0\0%\x83\x01\x06a".as_slice(), sign.as_bytes(), b"%%%"].concat();
            let rest = ["2Fb", sign].concat();
            [frame(HEADERS, PADDED | PRIORITY, &begun), frame(CONTINUATION, 4, rest.as_bytes())]
        };
        expect(&frames("%"), &frames("-"));
    }
}
