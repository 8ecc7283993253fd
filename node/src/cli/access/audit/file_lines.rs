//! Reads the lines of a file of audit records in the forms in which log collectors and shells save them: gzip, UTF-16,
//! and the log formats of Docker, journald and Kubernetes.

use std::{
    fs::File,
    io::{self, BufRead, BufReader, Read},
    path::Path,
};

use carrack_base::input_file::{decode_stream, strip_bom};
use carrack_server::audit::record::Record;
use flate2::bufread::MultiGzDecoder;
use serde_json::Value;

/// A longer line is not a record, and is read in pieces.
const LINE_BYTES_MAX: usize = 1 << 20;
/// A shorter text is not the first or a middle part of a line.
const PART_BYTES_MIN: usize = 4 << 10;
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

pub(super) struct FileLines {
    reader: Box<dyn BufRead + Send>,
    /// Whether a line that has been read contains a NUL character.
    pub(super) has_nul: bool,
    /// The number of lines that have been read.
    pub(super) line_number: u64,
}

impl FileLines {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let mut file = BufReader::new(File::open(path)?);
        let is_compressed = file.fill_buf()?.starts_with(&GZIP_MAGIC);
        let bytes: Box<dyn Read + Send> =
            if is_compressed { Box::new(MultiGzDecoder::new(file)) } else { Box::new(file) };

        Ok(Self { reader: Box::new(BufReader::new(decode_stream(bytes))), has_nul: false, line_number: 0 })
    }

    /// Returns the next line as the server printed it. Container runtimes split a line after 16 KiB, and this joins the
    /// parts.
    pub(super) fn next_line(&mut self) -> io::Result<Option<String>> {
        let mut joined = String::new();
        while let Some(line) = self.read_line()? {
            // Each part of concatenated files can start with a BOM.
            let line = strip_bom(&line).trim_end_matches(['\r', '\n']);
            let (text, is_complete) = extract_logged_text(line).unwrap_or_else(|| (line.to_owned(), true));
            joined.push_str(text.trim_end_matches(['\r', '\n']));
            if is_complete || joined.len() >= LINE_BYTES_MAX {
                return Ok(Some(joined));
            }
        }
        Ok(Some(joined).filter(|text| !text.is_empty()))
    }

    fn read_line(&mut self) -> io::Result<Option<String>> {
        let mut bytes = Vec::new();
        if self.reader.by_ref().take(LINE_BYTES_MAX as u64).read_until(b'\n', &mut bytes)? == 0 {
            return Ok(None);
        }

        self.line_number += 1;
        self.has_nul |= bytes.contains(&0);
        Ok(Some(String::from_utf8_lossy(&bytes).into_owned()))
    }
}

/// Returns the text in one entry of a container's or journald's log, and whether it ends a line. Standard error is
/// omitted, because its lines can lie between the parts of a record.
fn extract_logged_text(line: &str) -> Option<(String, bool)> {
    // The CRI format is `TIME STREAM P|F TEXT`.
    if let [_, stream @ ("stdout" | "stderr"), tag @ ("P" | "F"), text] = Vec::from_iter(line.splitn(4, ' '))[..] {
        return Some(if stream == "stdout" { (text.into(), tag == "F") } else { (String::new(), false) });
    }

    let is_wrapped = line.starts_with('{') && (line.contains("\"log\"") || line.contains("\"MESSAGE\""));
    if !is_wrapped {
        return None;
    }

    let entry: Value = serde_json::from_str(line).ok()?;
    match (entry["log"].as_str(), entry["MESSAGE"].as_str()) {
        (Some(_), _) if entry["stream"] == "stderr" => Some((String::new(), false)),
        // Only Docker marks the end of a line. Collectors such as Fluent Bit store whole lines without a line break.
        (Some(text), _) => {
            Some((text.into(), text.ends_with('\n') || text.len() < PART_BYTES_MIN || Record::parse(text).is_some()))
        }
        (None, Some(text)) => Some((text.into(), entry["_LINE_BREAK"] != "line-max")),
        (None, None) => None,
    }
}
