//! Size-limited reader for every file that a user or another program supplies.
//!
//! It accepts UTF-8, and UTF-16 with a byte order mark (BOM), and converts CRLF and CR line endings to LF.
//! Any file may hold a secret, so buffers are zeroized and errors never quote the contents.

use std::{
    fs::File,
    io::{self, ErrorKind, Read},
    path::Path,
};

use encoding_rs::{DecoderResult, UTF_8};
use encoding_rs_io::DecodeReaderBytesBuilder;
use zeroize::Zeroizing;

use crate::file_worker;

/// The remedy for input that is not text in a supported encoding.
pub const ENCODING_ADVICE: &str = "save it as UTF-8, or as UTF-16 with a byte order mark (BOM)";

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
    // The decoder removes a BOM and switches to the encoding that it names. It never reallocates the buffer.
    let mut decoder = UTF_8.new_decoder();
    let capacity = decoder.max_utf8_buffer_length_without_replacement(bytes.len()).ok_or(ErrorKind::OutOfMemory)?;
    let mut text = Zeroizing::new(String::with_capacity(capacity));
    let (result, _) = decoder.decode_to_string_without_replacement(bytes, &mut text, true);

    if text.contains('\0') {
        return Err(nul_error());
    }
    if result != DecoderResult::InputEmpty {
        return Err(encoding_error("an invalid byte sequence"));
    }

    // Most files need no change, and a search for one character is much faster than rewriting them.
    if text.contains('\r') || text.contains(BYTE_ORDER_MARK) { Ok(normalize(&text)) } else { Ok(text) }
}

/// Converts a stream that is too large for [`decode`] to UTF-8. The stream must not hold a secret. It is not validated,
/// and its line endings are kept.
pub fn decode_stream(source: impl Read) -> impl Read {
    DecodeReaderBytesBuilder::new().strip_bom(true).build(source)
}

/// Returns the error for text with a NUL character, which is usually binary data or UTF-16 without a BOM.
pub fn nul_error() -> io::Error {
    encoding_error("a NUL character")
}

fn encoding_error(found: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("the text contains {found}; {ENCODING_ADVICE}"))
}

/// Converts line endings to LF, and strips the BOM that starts each part of concatenated files, such as a CA bundle.
fn normalize(text: &str) -> Zeroizing<String> {
    // The result is never longer than the text. A reallocation would leave a copy that is not zeroized.
    let mut normalized = Zeroizing::new(String::with_capacity(text.len()));

    let lines = text.split("\r\n").flat_map(|part| part.split(['\r', '\n']));
    for (index, line) in lines.enumerate() {
        if index > 0 {
            normalized.push('\n');
        }
        normalized.push_str(strip_bom(line));
    }

    normalized
}

/// Strips the BOM from text that has not passed through [`decode`], such as a file's contents in a JSON string.
pub fn strip_bom(text: &str) -> &str {
    text.trim_start_matches(BYTE_ORDER_MARK)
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
        for ending in ["\n", "\r\n", "\r"] {
            let text = expected.replace('\n', ending);
            let marked = format!("\u{feff}{text}");
            let little_endian = utf16(&marked, u16::to_le_bytes);
            let big_endian = utf16(&marked, u16::to_be_bytes);

            for bytes in [text.as_bytes(), marked.as_bytes(), &little_endian, &big_endian] {
                assert_eq!(*decode(bytes).unwrap(), expected, "{bytes:?}");
                assert_eq!(io::read_to_string(decode_stream(bytes)).unwrap(), text, "{bytes:?}");
            }
        }

        assert_eq!(*decode(b"").unwrap(), "");
        assert_eq!(*decode("\u{feff}a\r\n\u{feff}b\rc\n".as_bytes()).unwrap(), "a\nb\nc\n");
    }

    #[test]
    fn utf16_without_a_bom_is_rejected_with_the_remedy() {
        for bytes in [utf16("secret \u{e9}", u16::to_le_bytes), utf16("secret \u{e9}", u16::to_be_bytes)] {
            assert_eq!(
                decode(&bytes).unwrap_err().to_string(),
                "the text contains a NUL character; save it as UTF-8, or as UTF-16 with a byte order mark (BOM)"
            );
        }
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
