//! A wrapping key in a file, such as a Kubernetes Secret or a systemd credential.

use std::{io::ErrorKind, path::PathBuf};

use aws_lc_rs::{
    hmac,
    key_wrap::{AES_256, AesKek, KeyWrap},
};
use carrack_base::input_file::read_text;
use futures::future::{BoxFuture, FutureExt};
use zeroize::Zeroizing;

use super::{KeyWrapper, WrapError, Wrapped};

/// Minimum length of the secret. Anyone with a copy of the disk can test guesses offline, so a password is not enough.
const SECRET_CHARACTERS_MIN: usize = 32;
const FILE_BYTES_MAX: usize = 4096;
/// The message from which HMAC-SHA-256, keyed with the file's secret, derives the AES key.
const DERIVATION_LABEL: &[u8] = b"carrack wrapping key";
/// The bytes that AES key wrap (RFC 3394) adds to a key.
const OVERHEAD_BYTES: usize = 8;

pub(super) struct FileWrapper(pub(super) PathBuf);

impl FileWrapper {
    async fn key(&self) -> Result<AesKek, WrapError> {
        let path = self.0.display();
        let invalid = || {
            WrapError::Refused(format!(
                "the wrapping key in {path} must be one line of at least {SECRET_CHARACTERS_MIN} ASCII characters \
                 without spaces, such as the output of `openssl rand -base64 32`"
            ))
        };

        let text = read_text(&self.0, FILE_BYTES_MAX).await.map_err(|error| match error.kind() {
            ErrorKind::InvalidData => invalid(),
            ErrorKind::TimedOut => WrapError::Unavailable(format!("cannot read the wrapping key from {path}: {error}")),
            _ => WrapError::Refused(format!("cannot read the wrapping key from {path}: {error}")),
        })?;

        let secret = text.trim().as_bytes();
        if secret.len() < SECRET_CHARACTERS_MIN || !secret.iter().all(u8::is_ascii_graphic) {
            return Err(invalid());
        }

        let derived = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), DERIVATION_LABEL);
        Ok(AesKek::new(&AES_256, derived.as_ref()).expect("a SHA-256 tag has the length of an AES-256 key"))
    }
}

impl KeyWrapper for FileWrapper {
    fn wrap<'a>(&'a self, data_key: &'a [u8]) -> BoxFuture<'a, Result<Wrapped, WrapError>> {
        async move {
            let mut ciphertext = vec![0; data_key.len() + OVERHEAD_BYTES];
            let wrapped = self.key().await?.wrap(data_key, &mut ciphertext);
            wrapped.map_err(|_| WrapError::Refused("the data key has an invalid length".into()))?;
            Ok(Wrapped { wrapping_key: format!("the file {}", self.0.display()), ciphertext })
        }
        .boxed()
    }

    fn unwrap<'a>(&'a self, ciphertext: &'a [u8]) -> BoxFuture<'a, Result<Zeroizing<Vec<u8>>, WrapError>> {
        async move {
            let mut data_key = Zeroizing::new(vec![0; ciphertext.len().saturating_sub(OVERHEAD_BYTES)]);
            let unwrapped = self.key().await?.unwrap(ciphertext, &mut data_key);
            unwrapped.map_err(|_| WrapError::Refused(format!("{} contains a different key", self.0.display())))?;
            Ok(data_key)
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &str = "0123456789abcdef0123456789abcdef";

    #[tokio::test]
    async fn the_encoding_of_the_file_does_not_change_the_key() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let wrapper_with = |contents: &[u8]| {
            std::fs::write(&file, contents).unwrap();
            FileWrapper(file.path().into())
        };
        let wrapped = wrapper_with(SECRET.as_bytes()).wrap(&[7; 32]).await.unwrap().ciphertext;

        let saved_on_windows = format!("\u{feff}{SECRET} \r\n\r\n");
        assert_eq!(*wrapper_with(saved_on_windows.as_bytes()).unwrap(&wrapped).await.unwrap(), [7; 32]);

        for (contents, reason) in [
            (SECRET.to_uppercase().into_bytes(), "a different key"),
            (SECRET[1..].into(), "must be one line"),
            (format!("{SECRET}\n{SECRET}").into_bytes(), "must be one line"),
            (vec![0x80; 32], "must be one line"),
        ] {
            let error = wrapper_with(&contents).unwrap(&wrapped).await.unwrap_err();
            assert!(matches!(&error, WrapError::Refused(text) if text.contains(reason)), "{error}");
        }

        assert!(wrapper_with(SECRET.as_bytes()).unwrap(&wrapped[..3]).await.is_err());
    }
}
