//! Texts in files that others write and renew: tokens, keys, certificates.

use std::{
    io::{Error, ErrorKind},
    path::Path,
};

use tokio::{fs::File, io::AsyncReadExt};
use zeroize::Zeroizing;

/// The text of a file as it is now, if it has no more than so many bytes.
pub(crate) async fn read_text(path: &Path, bytes_max: usize) -> Result<Zeroizing<String>, Error> {
    let mut text = Zeroizing::new(String::new());
    let file = File::open(path).await?;
    file.take(bytes_max as u64 + 1).read_to_string(&mut text).await?;
    let too_long = || Error::new(ErrorKind::InvalidData, format!("it has more than {bytes_max} bytes"));
    if text.len() > bytes_max { Err(too_long()) } else { Ok(text) }
}
