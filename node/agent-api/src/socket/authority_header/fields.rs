//! Scans an HPACK header block (RFC 7541) byte by byte, and rewrites the value of `:authority` in place. A plain value
//! keeps only its letters, digits and dots. In a Huffman-coded value, `%`, space and `/` become characters whose codes
//! have the same length.

/// The index of `:authority` in the static table (RFC 7541 appendix A).
const AUTHORITY: u8 = 1;
/// The name `:authority` as a literal, which is how gRPC's C library sends it. The next constant is its Huffman-coded
/// form.
const NAME: &[u8] = b":authority";
const HUFFMAN_NAME: &[u8] = b"\xb8\x3b\x53\x39\xec\x32\x7d\x7f";
/// Maximum number of bits in a string length that the scanner decodes. The HTTP/2 library rejects headers of that size
/// anyway.
const LENGTH_BITS_MAX: u32 = 28;
/// For each code length in bits, the last Huffman code of that length (RFC 7541 appendix B). No character in an
/// authority has a longer code.
const LAST_CODES: [(u8, u16); 8] =
    [(5, 0x09), (6, 0x2d), (7, 0x7b), (8, 0xfd), (10, 0x3fc), (11, 0x7fc), (12, 0xffb), (13, 0x1ffd)];
/// The common prefix of the Huffman codes for `%` (010101) and space (010100), as (length, bits). The code for `-` is
/// 010110.
const PERCENT_PREFIX: (u8, u16) = (5, 0b01010);
/// The common prefix of the Huffman codes for `/` (011000) and its replacement `3` (011001).
const SLASH_PREFIX: (u8, u16) = (5, 0b01100);

/// The element that the scanner expects next.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ScanState {
    #[default]
    Field,
    /// The continuation bytes of an HPACK table index.
    Index,
    Length,
    /// The continuation bytes of a string length, starting at this bit position.
    LengthFrom(u32),
    Text,
    /// The input is malformed, so the scanner stops. The HTTP/2 library closes the connection.
    Malformed,
}

/// The scanner's position within a request's header block.
#[derive(Default)]
pub(super) struct HeaderScanner {
    next: ScanState,
    /// Number of strings in the current field that follow the current one. A field has a value string, preceded by a
    /// name string unless its name is indexed.
    strings_after: u8,
    is_authority: bool,
    is_huffman: bool,
    /// Number of bytes that remain in the current string.
    remaining: usize,
    /// The partially read Huffman code, as (length, bits).
    code: (u8, u16),
}

impl HeaderScanner {
    /// Processes the next byte, and rewrites it if necessary.
    pub(super) fn read(&mut self, byte: &mut u8) {
        let number = usize::from(*byte & 0x7f);
        let has_high_bit = *byte & 0x80 != 0;

        match self.next {
            ScanState::Field => self.begin_field(*byte),
            ScanState::Index if !has_high_bit => self.next_string(),
            ScanState::Index | ScanState::Malformed => {}
            ScanState::Length => {
                self.is_huffman = has_high_bit;
                self.remaining = number;
                self.code = (0, 0);
                if number == 0x7f { self.next = ScanState::LengthFrom(0) } else { self.begin_string() }
            }
            ScanState::LengthFrom(bit) if bit >= LENGTH_BITS_MAX => self.next = ScanState::Malformed,
            ScanState::LengthFrom(bit) => {
                self.remaining += number << bit;
                if has_high_bit { self.next = ScanState::LengthFrom(bit + 7) } else { self.begin_string() }
            }
            ScanState::Text => {
                if self.strings_after > 0 {
                    let name = self.name();
                    self.is_authority = self.is_authority && name[name.len() - self.remaining] == *byte;
                } else if self.is_authority {
                    self.rewrite_byte(byte);
                }

                self.remaining -= 1;
                if self.remaining == 0 {
                    self.next_string();
                }
            }
        }
    }

    /// Starts a header field. Its first byte selects the representation (RFC 7541 section 6).
    fn begin_field(&mut self, byte: u8) {
        let (has_strings, index_mask) = match byte {
            0x80.. => (false, 0x7f),
            0x40.. => (true, 0x3f),
            0x20.. => (false, 0x1f),
            _ => (true, 0x0f),
        };

        let index = byte & index_mask;
        self.strings_after = if has_strings { 1 + u8::from(index == 0) } else { 0 };
        self.is_authority = has_strings && index == AUTHORITY;
        if index == index_mask { self.next = ScanState::Index } else { self.next_string() }
    }

    fn next_string(&mut self) {
        self.next = if self.strings_after > 0 { ScanState::Length } else { ScanState::Field };
        self.strings_after = self.strings_after.saturating_sub(1);
    }

    const fn name(&self) -> &'static [u8] {
        if self.is_huffman { HUFFMAN_NAME } else { NAME }
    }

    fn begin_string(&mut self) {
        if self.strings_after > 0 {
            self.is_authority = self.remaining == self.name().len();
        }
        if self.remaining > 0 { self.next = ScanState::Text } else { self.next_string() }
    }

    fn rewrite_byte(&mut self, byte: &mut u8) {
        if !self.is_huffman {
            if !byte.is_ascii_alphanumeric() && *byte != b'.' {
                *byte = b'-';
            }
            return;
        }

        for position in (0..u8::BITS).rev() {
            let former = self.code;
            let bit = *byte >> position & 1;
            self.code = (former.0.saturating_add(1), former.1 << 1 | u16::from(bit));

            // Rewrite the last two bits of the code. They can span two bytes, and the first byte may be passed on
            // before the second arrives. A space therefore also becomes `-`, which is harmless because no valid
            // authority contains a space.
            if self.code == PERCENT_PREFIX {
                *byte |= 1 << position;
            } else if former == PERCENT_PREFIX {
                *byte &= !(1 << position);
            }

            if former == SLASH_PREFIX {
                *byte |= 1 << position;
            }

            if LAST_CODES.iter().any(|(bits, last)| self.code.0 == *bits && self.code.1 <= *last) {
                self.code = (0, 0);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Encodes text with the HPACK Huffman code.
    fn coded(text: &str) -> Vec<u8> {
        let mut bits = String::new();
        for character in text.chars() {
            bits += match character {
                'a' => "00011",
                's' => "01000",
                'o' => "00111",
                'c' => "00100",
                'k' => "1110101",
                '2' => "00010",
                '5' => "011011",
                'F' => "1100001",
                '.' => "010111",
                '%' => "010101",
                '-' => "010110",
                '/' => "011000",
                '3' => "011001",
                '~' => "1111111111101",
                'X' => "11111100",
                _ => unreachable!("{character} is not in the test's table"),
            };
        }

        bits += &"1".repeat((8 - bits.len() % 8) % 8);
        bits.as_bytes()
            .chunks(8)
            .map(|bits| u8::from_str_radix(std::str::from_utf8(bits).unwrap(), 2).unwrap())
            .collect()
    }

    fn read(sent: &[u8]) -> Vec<u8> {
        let mut read = sent.to_vec();
        let mut fields = HeaderScanner::default();
        read.iter_mut().for_each(|byte| fields.read(byte));
        read
    }

    #[test]
    fn huffman_coded_authority_is_rewritten() {
        for text in ["%2Fa%2Fk.sock", "a%2Fk.sock", "ka%2F%2F%25.sock", "~X%2Fso", "so%%%", "%", "/a/k3//5.sock"] {
            for name in [b"\x41".as_slice(), b"\x01", b"\x11", b"\x40\x88\xb8\x3b\x53\x39\xec\x32\x7d\x7f"] {
                let field = |text: &str| {
                    let coded = coded(text);
                    [name, &[0x80 | u8::try_from(coded.len()).unwrap()], &*coded, b"\x04\x01%"].concat()
                };
                assert_eq!(read(&field(text)), field(&text.replace('%', "-").replace('/', "3")), "{text}");
            }
        }
    }

    #[test]
    fn multi_byte_integers_are_decoded_and_an_overlong_length_stops_the_scanner() {
        let long = "%".repeat(300);
        let value = |character: &str| [b"\x7f\xad\x01".as_slice(), character.repeat(300).as_bytes()].concat();
        // A table size update, a two-byte index with a value, a field with an empty value, and then the authority.
        let before = [b"\x3f\xe1\x1f\x7f\x05".as_slice(), &value("%"), b"\x44\0"].concat();
        let field = |character: &str| [before.as_slice(), b"\x41", &value(character)].concat();
        assert_eq!(read(&field("%")), field("-"));

        let endless = [b"\x41\x7f\xff\xff\xff\xff\xff\xff\xff".as_slice(), long.as_bytes()].concat();
        assert_eq!(read(&endless), endless);
    }
}
