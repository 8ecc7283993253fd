//! Size-limited reader for every file that a user or another program supplies.
//!
//! It accepts UTF-8 and UTF-16, with or without a byte order mark (BOM), and converts CRLF and CR line endings to LF.
//! Any file may hold a secret, so buffers are zeroized and errors never quote the contents.

use std::{
    fs::File,
    io::{self, ErrorKind, Read},
    path::Path,
};

use zeroize::Zeroizing;

use crate::file_worker;

const BYTE_ORDER_MARK: char = '\u{feff}';
/// Size of the read buffer. Most tokens, keys and certificates fit into a single read.
const CHUNK_BYTES: usize = 8 << 10;

/// Reads and decodes a text file of at most `bytes_max` bytes, on a [`file_worker`].
pub async fn read_text(path: &Path, bytes_max: usize) -> io::Result<Zeroizing<String>> {
    file_worker::run(path, move |path| read_text_blocking(path, bytes_max)).await
}

/// The blocking form of [`read_text`]. A long-running process must not call it with an operator's path on its runtime.
pub fn read_text_blocking(path: &Path, bytes_max: usize) -> io::Result<Zeroizing<String>> {
    decode(&read_bytes(path, bytes_max)?)
}

/// Reads a file that may be binary, such as a DER certificate.
pub fn read_bytes(path: &Path, bytes_max: usize) -> io::Result<Zeroizing<Vec<u8>>> {
    read_bytes_from(open(path, bytes_max)?, bytes_max)
}

/// Opens a file, unless it is known to have more than `bytes_max` bytes. The size of a pipe is not known.
pub fn open(path: &Path, bytes_max: usize) -> io::Result<File> {
    let file = File::open(path)?;
    if file.metadata()?.len() > bytes_max as u64 { Err(too_large(bytes_max)) } else { Ok(file) }
}

fn too_large(bytes_max: usize) -> io::Error {
    let reason = format!("the file is larger than {bytes_max} bytes; check that it is the right file");
    io::Error::new(ErrorKind::FileTooLarge, reason)
}

/// Reads `source` to its end. Fails with [`ErrorKind::FileTooLarge`] if it has more than `bytes_max` bytes.
pub fn read_bytes_from(mut source: impl Read, bytes_max: usize) -> io::Result<Zeroizing<Vec<u8>>> {
    let mut bytes = Zeroizing::new(Vec::new());
    let mut chunk = Zeroizing::new(vec![0; CHUNK_BYTES]);

    loop {
        match source.read(&mut chunk) {
            Ok(0) => return Ok(bytes),
            Ok(count) => append(&mut bytes, &chunk[..count], bytes_max)?,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

fn append(bytes: &mut Zeroizing<Vec<u8>>, chunk: &[u8], bytes_max: usize) -> io::Result<()> {
    let length = bytes.len() + chunk.len();
    if length > bytes_max {
        return Err(too_large(bytes_max));
    }

    // A `Vec` that reallocates frees its old buffer without zeroizing it.
    if length > bytes.capacity() {
        let mut larger = Zeroizing::new(Vec::with_capacity(length.next_power_of_two()));
        larger.extend_from_slice(bytes);
        *bytes = larger;
    }

    bytes.extend_from_slice(chunk);
    Ok(())
}

/// Decodes text and normalizes its line endings. Fails with [`ErrorKind::InvalidData`] on binary data.
pub fn decode(bytes: &[u8]) -> io::Result<Zeroizing<String>> {
    // Without a BOM, the zero byte of an initial ASCII character identifies UTF-16 and its byte order.
    let text = match bytes {
        [0xff, 0xfe, ..] | [1..=u8::MAX, 0, ..] => decode_utf16(bytes, u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, 1..=u8::MAX, ..] => decode_utf16(bytes, u16::from_be_bytes),
        _ => str::from_utf8(bytes).ok().and_then(normalize_utf8),
    };
    text.ok_or_else(|| io::Error::new(ErrorKind::InvalidData, "the file is not UTF-8 or UTF-16 text; save it as UTF-8"))
}

fn normalize_utf8(text: &str) -> Option<Zeroizing<String>> {
    // Most files need no change, and a search for one character is much faster than rewriting them.
    if !['\0', '\r', BYTE_ORDER_MARK].into_iter().any(|character| text.contains(character)) {
        return Some(Zeroizing::new(text.to_owned()));
    }

    normalize(text.chars().map(Some), text.len())
}

fn decode_utf16(bytes: &[u8], to_unit: fn([u8; 2]) -> u16) -> Option<Zeroizing<String>> {
    // `echo >> FILE` appends a one-byte newline. Any other odd byte means that the file is truncated.
    let (pairs, [] | [b'\n']) = bytes.as_chunks::<2>() else { return None };
    let characters = char::decode_utf16(pairs.iter().copied().map(to_unit)).map(Result::ok);
    // A UTF-16 code unit takes at most three bytes in UTF-8.
    normalize(characters, pairs.len() * 3)
}

/// Strips byte order marks and converts line endings to LF. `capacity` must hold the whole result, because a
/// reallocation would leave a copy that is not zeroized.
fn normalize(characters: impl Iterator<Item = Option<char>>, capacity: usize) -> Option<Zeroizing<String>> {
    let mut text = Zeroizing::new(String::with_capacity(capacity));
    let mut follows_cr = false;

    for character in characters {
        match character? {
            '\0' => return None,
            '\r' => text.push('\n'),
            '\n' if follows_cr => {}
            // Concatenated files, such as a CA bundle, have a BOM at the start of each part.
            BYTE_ORDER_MARK if text.is_empty() || text.ends_with('\n') => {}
            other => text.push(other),
        }
        follows_cr = character == Some('\r');
    }

    Some(text)
}

/// Removes the line ending and any blank lines after a one-line value. Spaces in the value are kept.
/// Text with a second non-blank line is returned unchanged.
pub fn trim_trailing_blank_lines(text: &str) -> &str {
    match text.split_once(['\r', '\n']) {
        Some((value, rest)) if rest.trim().is_empty() => value,
        _ => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(to_bytes).collect()
    }

    #[test]
    fn every_encoding_and_line_ending_gives_the_same_text() {
        let expected = "a = \u{e9}\u{1f511}\n\n b \n";
        for mark in ["", "\u{feff}"] {
            for ending in ["\n", "\r\n", "\r"] {
                let text = format!("{mark}{}", expected.replace('\n', ending));
                for bytes in [utf16(&text, u16::to_le_bytes), utf16(&text, u16::to_be_bytes), text.into_bytes()] {
                    assert_eq!(*decode(&bytes).unwrap(), expected, "{bytes:?}");
                }
            }
        }

        assert_eq!(*decode(b"").unwrap(), "");
        assert_eq!(*decode("\u{feff}a\r\n\u{feff}b\rc\n".as_bytes()).unwrap(), "a\nb\nc\n");
        assert_eq!(*decode(b"\xff\xfea\0\n").unwrap(), "a");
    }

    #[test]
    fn binary_and_truncated_input_is_rejected() {
        let der = b"\x30\x82\0\x01\x07";
        let utf32 = b"\xff\xfe\0\0a\0\0\0";
        for bytes in [&der[..], utf32, b"1234\0", b"\xff\xfea\0b", b"\xff\xfe\0\xd8", b"caf\xe9"] {
            assert_eq!(decode(bytes).unwrap_err().kind(), ErrorKind::InvalidData, "{bytes:?}");
        }
    }

    #[tokio::test]
    async fn file_over_the_size_limit_is_rejected() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "secret".repeat(CHUNK_BYTES);
        std::fs::write(&file, &text).unwrap();

        assert_eq!(*read_text(file.path(), text.len()).await.unwrap(), text);
        assert_eq!(*read_text_blocking(file.path(), text.len()).unwrap(), text);

        let too_few = text.len() - 1;
        for result in [read_text(file.path(), too_few).await, read_text_blocking(file.path(), too_few)] {
            let error = result.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::FileTooLarge);
            assert!(!error.to_string().contains("secret"));
        }
        assert_eq!(read_bytes_from(io::repeat(b'a'), 10).unwrap_err().kind(), ErrorKind::FileTooLarge);
    }

    #[test]
    fn a_value_keeps_its_spaces_and_loses_trailing_blank_lines() {
        for text in [" a b ", " a b \n", " a b \r\n\r\n", " a b \n \t\n"] {
            assert_eq!(trim_trailing_blank_lines(text), " a b ");
        }
        assert_eq!(trim_trailing_blank_lines("a\nb\n"), "a\nb\n");
    }
}
