//! The outer layer of a backup file: a gzip-compressed tar archive of `meta.json`, `state.bin` and `SHA256SUMS`. This is
//! the layout of a Consul snapshot, which `consul snapshot save` verifies.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, BufRead, BufReader, Read},
};

use carrack_authority::{id::Digest, time::Timestamp};
use flate2::{Compression, bufread::GzDecoder, write::GzEncoder};
use sha2::{Digest as _, Sha256};
use tar::{Archive, Builder, Header};

use super::error::BackupError;

/// Maximum size of a backup file.
pub const ARCHIVE_BYTES_MAX: usize = 1 << 30;
/// Maximum size of `state.bin` after decompression.
const STATE_BYTES_MAX: u64 = 4 << 30;
/// Maximum size of `meta.json`, of `SHA256SUMS`, and of the padding after the last member.
const SMALL_BYTES_MAX: u64 = 64 << 10;

/// Maximum number of members, including the directories and extended attributes that `tar` adds.
const MEMBERS_MAX: usize = 32;
/// The number of initial bytes that [`may_be_archive`] needs: one tar header.
pub const START_BYTES: usize = 512;

const META: &str = "meta.json";
const STATE: &str = "state.bin";
const SUMS: &str = "SHA256SUMS";
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

/// Returns whether a file that starts with these bytes is gzip-compressed or a tar archive.
pub fn may_be_archive(start: &[u8]) -> bool {
    start.starts_with(&GZIP_MAGIC) || start.get(257..262) == Some(b"ustar")
}

/// Builds the archive.
pub(crate) fn pack(meta: &[u8], state: &[u8], modified: Timestamp) -> Result<Vec<u8>, BackupError> {
    check_size(state.len() as u64, STATE_BYTES_MAX)?;
    let sums = sum_line(META, Sha256::new_with_prefix(meta)) + "\n" + &sum_line(STATE, Sha256::new_with_prefix(state));
    let sums = sums + "\n";

    // Most of the state is digests and random IDs, so stronger compression would gain little.
    let mut builder = Builder::new(GzEncoder::new(Vec::new(), Compression::fast()));
    let failed = |error: io::Error| BackupError::Save(error.into());
    for (name, content) in [(META, meta), (STATE, state), (SUMS, sums.as_bytes())] {
        let mut header = Header::new_ustar();
        header.set_size(content.len() as u64);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(modified.seconds());
        builder.append_data(&mut header, name, content).map_err(failed)?;
    }

    let archive = builder.into_inner().and_then(GzEncoder::finish).map_err(failed)?;
    check_size(archive.len() as u64, ARCHIVE_BYTES_MAX as u64)?;
    Ok(archive)
}

/// Streams `state.bin` through `read_state`, which must consume it, and verifies the checksums. Returns the content of
/// `meta.json` and the result of `read_state`.
pub(crate) fn unpack<T>(
    mut archive: impl BufRead,
    mut read_state: impl FnMut(&mut dyn Read) -> Result<T, BackupError>,
) -> Result<(Vec<u8>, T), BackupError> {
    if !may_be_archive(archive.fill_buf()?) {
        return Err(BackupError::NotGzip);
    }

    // A browser may have decompressed the file, or a backup tool may have compressed it again.
    let mut tar = Archive::new(decompress(decompress(Box::new(archive))?)?);
    let mut small_members = BTreeMap::new();
    let mut state = None;
    // In raw mode, the tar reader does not buffer extension headers, whose size is unbounded.
    for (number, entry) in tar.entries()?.raw(true).enumerate() {
        let mut entry = entry?;
        let path = entry.path_bytes().into_owned();
        let file_name = path.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
        // macOS stores the extended attributes of a file in `._NAME`.
        let is_metadata = !entry.header().entry_type().is_file() || file_name.starts_with(b"._");
        if is_metadata && number < MEMBERS_MAX && entry.size() <= SMALL_BYTES_MAX {
            continue;
        }

        match [META, STATE, SUMS].into_iter().find(|name| name.as_bytes() == file_name && !is_metadata) {
            Some(STATE) if state.is_none() => {
                check_size(entry.size(), STATE_BYTES_MAX)?;
                let mut hashed = HashingReader { inner: entry, hash: Sha256::new() };
                state = Some((read_state(&mut hashed)?, hashed.hash));
            }
            Some(name) if name != STATE && !small_members.contains_key(name) => {
                check_size(entry.size(), SMALL_BYTES_MAX)?;
                let mut content = Vec::new();
                entry.read_to_end(&mut content)?;
                small_members.insert(name, content);
            }
            _ => return Err(wrong_members()),
        }
    }

    // The gzip checksum is verified at the end of the stream.
    let padding = io::copy(&mut tar.into_inner().take(SMALL_BYTES_MAX + 1), &mut io::sink())?;
    check_size(padding, SMALL_BYTES_MAX)?;

    let (Some(meta), Some((state, hash)), Some(sums)) = (small_members.remove(META), state, small_members.remove(SUMS))
    else {
        return Err(wrong_members());
    };
    let expected = BTreeSet::from([sum_line(META, Sha256::new_with_prefix(&meta)), sum_line(STATE, hash)]);
    if String::from_utf8_lossy(&sums).lines().map(str::to_owned).collect::<BTreeSet<_>>() != expected {
        return Err(BackupError::Damaged(format!("its content does not match the checksums in {SUMS}")));
    }
    Ok((meta, state))
}

/// Removes one layer of gzip compression, if there is one.
fn decompress<'a>(mut source: Box<dyn BufRead + 'a>) -> io::Result<Box<dyn BufRead + 'a>> {
    if !source.fill_buf()?.starts_with(&GZIP_MAGIC) {
        return Ok(source);
    }
    Ok(Box::new(BufReader::new(GzipMembers(Some(GzDecoder::new(source))).take(2 * STATE_BYTES_MAX))))
}

/// Decompresses consecutive gzip members. Unlike `MultiGzDecoder`, it ignores padding after the last one, as `gzip`
/// does.
struct GzipMembers<R>(Option<GzDecoder<R>>);

impl<R: BufRead> Read for GzipMembers<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(member) = &mut self.0 {
            let count = member.read(buffer)?;
            if count > 0 || buffer.is_empty() {
                return Ok(count);
            }

            let has_next = member.get_mut().fill_buf()?.starts_with(&GZIP_MAGIC[..1]);
            self.0 = self.0.take().filter(|_| has_next).map(|member| GzDecoder::new(member.into_inner()));
        }
        Ok(0)
    }
}

fn wrong_members() -> BackupError {
    BackupError::Damaged(format!("the archive must contain exactly {META}, {STATE} and {SUMS}"))
}

fn check_size(bytes: u64, limit: u64) -> Result<(), BackupError> {
    if bytes > limit { Err(BackupError::TooLarge { limit, unit: "bytes" }) } else { Ok(()) }
}

/// Formats a checksum as `sha256sum` does.
fn sum_line(name: &str, hash: Sha256) -> String {
    format!("{}  {name}", Digest(hash.finalize().into()))
}

struct HashingReader<R> {
    inner: R,
    hash: Sha256,
}

impl<R: Read> Read for HashingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        self.hash.update(&buffer[..count]);
        Ok(count)
    }
}
