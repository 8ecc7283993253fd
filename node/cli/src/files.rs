//! Reads and writes the files that commands use. Output files are written to temporary names, synced and then renamed,
//! so that no file is ever partially written.

use std::{
    fs::{self, DirBuilder, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

use carrack_authority::{
    key::Der,
    x509::{
        chain_file::{self, ChainFileError},
        pem::{CERTIFICATE, encode, encode_certificates},
    },
};
use carrack_base::{
    input_file,
    keys::public::{NotPublicKeyError, expect_public},
    leaf_files::FileAccess,
};
use rustix::fs::{Access, AtFlags, CWD, accessat};
use zeroize::Zeroizing;

use super::error::CliError;

/// Maximum size of an input file. It is large enough for a bundle with hundreds of roots.
pub const FILE_BYTES_MAX: usize = 4 << 20;
/// The ASN.1 SEQUENCE tag, the first byte of a DER certificate, CSR or key. The length bytes that follow it are not
/// valid text.
const SEQUENCE: u8 = 0x30;
/// Only the owner may access keys and certificates.
pub const FILE_MODE: u32 = 0o600;
/// Only the owner may access directories that a command creates.
pub const DIRECTORY_MODE: u32 = 0o700;

/// The file name that means standard input, as in the `consul` CLI.
pub const STANDARD_INPUT: &str = "-";

/// Reads a file or standard input.
fn read(path: &Path) -> Result<Zeroizing<Vec<u8>>, CliError> {
    read_with(path, FILE_BYTES_MAX, |source| input_file::read_bytes_from(source, FILE_BYTES_MAX))
}

/// Opens a file of at most `bytes_max` bytes or standard input, and passes it to `read`.
pub fn read_with<T>(
    path: &Path,
    bytes_max: usize,
    read: impl FnOnce(&mut dyn io::Read) -> io::Result<T>,
) -> Result<T, CliError> {
    let result = match path.to_str() {
        Some(STANDARD_INPUT) => read(&mut io::stdin()),
        _ => input_file::open(path, bytes_max).and_then(|mut file| read(&mut file)),
    };
    result.map_err(|source| CliError::File { action: "read", path: path.into(), source })
}

/// Reads and decodes a text file or standard input, with line endings converted to LF.
pub fn text(path: &Path) -> Result<String, CliError> {
    secret_text(path).map(|mut text| std::mem::take(&mut *text))
}

/// Like [`text`], but returns a buffer that is zeroized on drop.
pub fn secret_text(path: &Path) -> Result<Zeroizing<String>, CliError> {
    input_file::decode(&read(path)?).map_err(|_| not_text_error(path))
}

/// Reads a file of public keys or certificates. Fails if it contains a private key, so that the key is never sent to a
/// server.
pub fn public_text(path: &Path) -> Result<String, CliError> {
    let text = text(path)?;
    check_public(path, &text).map(|()| text)
}

/// Returns an error if `text`, read from `path`, contains a private key.
pub fn check_public(path: &Path, text: &str) -> Result<(), CliError> {
    let refused = |error: NotPublicKeyError| CliError::Certificate {
        what: path.display().to_string(),
        reason: error.to_string(),
    };
    expect_public(text).map_err(refused)
}

/// Returns the files in a directory, sorted by name. If `path` is not a directory, returns only `path`.
pub fn list_files(path: &Path) -> Result<Vec<PathBuf>, CliError> {
    if !path.is_dir() {
        return Ok(vec![path.into()]);
    }

    let failed = |source| CliError::File { action: "read", path: path.into(), source };
    let entries = fs::read_dir(path).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut files: Vec<PathBuf> = entries.map_err(failed)?;

    files.retain(|file| file.is_file());
    files.sort();
    if files.is_empty() { Err(failed(io::Error::other("the directory contains no files"))) } else { Ok(files) }
}

/// Returns the trimmed secret, read from a file if `argument` has the form `@FILE`.
pub fn secret(argument: &str) -> Result<String, CliError> {
    let contents = argument.strip_prefix('@').map(|path| secret_text(path.as_ref())).transpose()?;
    Ok(contents.as_deref().map_or(argument, String::as_str).trim().to_owned())
}

/// Reads certificates in any format that [`chain_file`] supports, and returns them as PEM. Fails if the file contains a
/// private key.
pub fn certificates(path: &Path) -> Result<String, CliError> {
    let bytes = read(path)?;
    if bytes.first() != Some(&SEQUENCE) && input_file::decode(&bytes).is_err() {
        return Err(not_text_error(path));
    }

    decode_certificates(&bytes).map_err(|error| not_certificates(path, &error))
}

fn decode_certificates(bytes: &[u8]) -> Result<String, ChainFileError> {
    let decoded = match input_file::decode(bytes) {
        Ok(text) => chain_file::decode_text(&text),
        Err(_) => chain_file::decode_binary(bytes),
    };
    Ok(encode_certificates(&decoded?))
}

fn not_certificates(path: &Path, error: &ChainFileError) -> CliError {
    CliError::Certificate { what: path.display().to_string(), reason: error.to_string() }
}

/// Reads a file as PEM. DER is converted to a PEM block with `label`, and certificates may be in any format that
/// [`certificates`] accepts. Other text is returned unchanged, because some callers also accept JSON or large bundles.
pub fn pem(path: &Path, label: &str) -> Result<String, CliError> {
    let bytes = read(path)?;
    match ((label == CERTIFICATE).then(|| decode_certificates(&bytes)), input_file::decode(&bytes)) {
        (Some(Ok(certificates)), _) => Ok(certificates),
        (_, Ok(mut text)) => Ok(std::mem::take(&mut *text)),
        _ if bytes.first() != Some(&SEQUENCE) => Err(not_text_error(path)),
        (Some(Err(error)), Err(_)) => Err(not_certificates(path, &error)),
        (None, Err(_)) => Ok(encode(label, &Der::from(bytes.to_vec()))),
    }
}

fn not_text_error(path: &Path) -> CliError {
    CliError::usage(format!("the file {} is not a text file", path.display()), input_file::ENCODING_ADVICE)
}

/// Fails if `directory` can be neither written nor created.
pub fn check_writable(directory: &Path) -> Result<(), CliError> {
    let existing = directory.ancestors().find(|path| path.exists()).unwrap_or(Path::new("."));
    let checked = if existing.is_dir() {
        accessat(CWD, existing, Access::WRITE_OK | Access::EXEC_OK, AtFlags::EACCESS).map_err(io::Error::from)
    } else {
        Err(io::ErrorKind::NotADirectory.into())
    };
    checked.map_err(|source| CliError::File { action: "write to the directory", path: directory.into(), source })
}

/// Writes named files into a directory, creating it if necessary. All files are synced to disk before the first one is
/// renamed into place.
pub fn write_all(directory: &Path, files: &[(String, &[u8])]) -> Result<Vec<PathBuf>, CliError> {
    write_all_with_access(directory, files, &FileAccess::default())
}

/// Like [`write_all`], with another owner or mode for the files.
pub fn write_all_with_access(
    directory: &Path,
    files: &[(String, &[u8])],
    access: &FileAccess,
) -> Result<Vec<PathBuf>, CliError> {
    let failed = |action, path: &Path, source| CliError::File { action, path: path.into(), source };
    let created = DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(directory);
    created.map_err(|source| failed("create the directory", directory, source))?;

    for (name, contents) in files {
        let temporary = directory.join(format!(".{name}.new"));
        if let Err(source) = write_synced(&temporary, contents, access) {
            // A partial file would keep a full disk full. The write error is the one to report.
            let _ = fs::remove_file(&temporary);
            return Err(failed("write", &temporary, source));
        }
    }

    let mut written = Vec::new();
    for (name, _) in files {
        let path = directory.join(name);
        let renamed = fs::rename(directory.join(format!(".{name}.new")), &path);
        renamed.map_err(|source| failed("rename the temporary file to", &path, source))?;
        written.push(path);
    }

    let synced = File::open(directory).and_then(|directory| directory.sync_all());
    synced.map_err(|source| failed("sync", directory, source))?;
    Ok(written)
}

fn write_synced(path: &Path, contents: &[u8], access: &FileAccess) -> io::Result<()> {
    // A leftover file could be open in another process, or be a link that the directory's owner has placed.
    if let Err(error) = fs::remove_file(path)
        && error.kind() != io::ErrorKind::NotFound
    {
        return Err(error);
    }

    let mut file = OpenOptions::new().write(true).create_new(true).mode(FILE_MODE).open(path)?;
    access.apply_to(&file)?;
    file.write_all(contents)?;
    file.sync_all()
}

/// The message for malformed PEM. The parser's own error is not used because it quotes the line, which may contain a
/// private key.
pub const NOT_PEM: &str = "the input is not valid PEM: the BEGIN line, the contents and the END line must be on \
    separate lines, and every block needs an END line";

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn written_files_are_private_and_replace_existing_ones() {
        let directory = tempfile::tempdir().expect("a directory");
        let target = directory.path().join("made/here");
        write_all(&target, &[("a.key".into(), b"old"), ("a.pem".into(), b"old")]).expect("failed to write the files");

        let written = write_all(&target, &[("a.key".into(), b"new")]).expect("failed to replace the file");

        assert_eq!(written, [target.join("a.key")]);
        assert_eq!(*read(&written[0]).expect("failed to read the file"), b"new");
        let mode = fs::metadata(&written[0]).expect("the file should exist").permissions().mode();
        assert_eq!(mode & 0o777, FILE_MODE);
        let names = fs::read_dir(&target).expect("failed to list the directory").count();
        assert_eq!(names, 2, "no temporary file should remain");
    }

    #[test]
    fn text_encodings_are_decoded_and_der_is_converted_to_pem() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("file");
        let utf16 = |encode_unit: fn(u16) -> [u8; 2], bom: [u8; 2]| {
            [&bom[..], &"a\n".encode_utf16().flat_map(encode_unit).collect::<Vec<u8>>()].concat()
        };
        let encodings = [
            b"a\n".to_vec(),
            b"\xef\xbb\xbfa\n".to_vec(),
            utf16(u16::to_le_bytes, [0xff, 0xfe]),
            utf16(u16::to_be_bytes, [0xfe, 0xff]),
        ];

        for bytes in encodings {
            fs::write(&path, &bytes).expect("failed to write the file");
            assert_eq!(text(&path).expect("failed to decode the text"), "a\n", "{bytes:?}");
        }

        fs::write(&path, b"a\0\n\0").expect("failed to write the file");
        for result in [text(&path), certificates(&path), pem(&path, CERTIFICATE)] {
            let report = result.expect_err("UTF-16 needs a BOM").report();
            assert!(report.contains(input_file::ENCODING_ADVICE), "{report}");
        }

        fs::write(&path, [SEQUENCE, 0x82, 0, 1, 7]).expect("failed to write the file");
        assert!(text(&path).expect_err("DER is not text").report().contains("is not a text file"));
        assert!(
            pem(&path, "PUBLIC KEY").expect("failed to convert DER").starts_with("-----BEGIN PUBLIC KEY-----\nMII")
        );
        assert!(
            pem(&path, CERTIFICATE)
                .expect_err("the DER is not a certificate")
                .report()
                .contains("not a complete X.509")
        );
    }

    #[test]
    fn list_files_expands_a_directory_in_sorted_order() {
        let directory = tempfile::tempdir().expect("a directory");
        assert!(
            list_files(directory.path()).expect_err("the directory is empty").report().contains("contains no files")
        );

        let [one, two] = ["a.pem", "b.pem"].map(|name| directory.path().join(name));
        for path in [&two, &one] {
            fs::write(path, "x").expect("failed to write the file");
        }

        assert_eq!(list_files(directory.path()).expect("failed to list the directory"), [one.clone(), two]);
        assert_eq!(list_files(&one).expect("a single file should be accepted"), [one]);
    }

    #[test]
    fn read_error_names_the_file() {
        let error = read(Path::new("no/such.pem")).expect_err("the file does not exist");
        assert!(error.report().starts_with("error: cannot read no/such.pem\n  because: "), "{}", error.report());
    }
}
