//! Text that must not reach a log, an error or a result: passwords, tokens and private keys.

use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::rand::{SecureRandom, SystemRandom};
use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

/// As much as fits into a SASL message.
const MAX_FILE_BYTES: u64 = 64 << 10;

/// Text that cannot be printed or serialised, and is overwritten when it is dropped.
#[derive(Clone)]
pub struct Secret(Zeroizing<String>);

impl Secret {
    pub fn new(text: impl Into<String>) -> Self {
        Self(Zeroizing::new(text.into()))
    }

    /// 256 random bits, as 43 letters, digits, `-` and `_`.
    pub fn random() -> Self {
        Self::new(URL_SAFE_NO_PAD.encode(random_bytes::<32>()))
    }

    /// The content of a file without the newline at its end. The error names the file.
    pub fn read(path: &Path) -> io::Result<Self> {
        let read = || {
            let bytes = read_bounded(path, MAX_FILE_BYTES)?;
            let text =
                str::from_utf8(&bytes).map_err(|_| io::Error::other("it is not UTF-8 text"))?;
            match text.trim_end_matches(['\r', '\n']) {
                "" => Err(io::Error::other("it is empty")),
                text => Ok(Self::new(text)),
            }
        };
        read().map_err(|error: io::Error| {
            io::Error::new(
                error.kind(),
                format!("cannot read {}: {error}", path.display()),
            )
        })
    }

    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl From<String> for Secret {
    fn from(text: String) -> Self {
        Self::new(text)
    }
}

impl From<&str> for Secret {
    fn from(text: &str) -> Self {
        Self::new(text)
    }
}

/// The time that it takes depends only on the lengths.
impl PartialEq for Secret {
    fn eq(&self, other: &Self) -> bool {
        self.0.as_bytes().ct_eq(other.0.as_bytes()).into()
    }
}

impl Eq for Secret {}

impl fmt::Debug for Secret {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("[redacted]")
    }
}

/// Bytes from the operating system's secure generator.
pub fn random_bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    SystemRandom::new()
        .fill(&mut bytes)
        .expect("the operating system provides random numbers");
    bytes
}

/// Reads a file of at most `limit` bytes into memory that is overwritten afterwards.
pub(crate) fn read_bounded(path: &Path, limit: u64) -> io::Result<Zeroizing<Vec<u8>>> {
    let file = File::open(path)?;
    // A vector that grows would leave copies behind.
    let expected = file.metadata()?.len().min(limit) + 1;
    let mut bytes = Zeroizing::new(Vec::with_capacity(expected as usize));
    if file.take(limit + 1).read_to_end(&mut bytes)? as u64 > limit {
        return Err(io::Error::other(format!(
            "it is larger than {} KiB",
            limit >> 10
        )));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_compared_but_never_shown() {
        assert_eq!(
            format!("{:?}", Some(Secret::new("hunter2"))),
            "Some([redacted])"
        );
        assert_eq!(Secret::new("a"), Secret::new("a"));
        assert_ne!(Secret::new("a"), Secret::new("ab"));
        assert_ne!(Secret::random(), Secret::random());
    }

    #[test]
    fn a_file_loses_only_its_last_newline_and_is_bounded() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("password");
        let read = |content: &[u8]| {
            std::fs::write(&path, content).unwrap();
            Secret::read(&path).map_err(|error| error.to_string())
        };
        assert_eq!(read(b" a b \r\n").unwrap().expose(), " a b ");
        assert!(read(b"\n").unwrap_err().ends_with("password: it is empty"));
        assert!(
            read(&vec![b'a'; 70_000])
                .unwrap_err()
                .ends_with("larger than 64 KiB")
        );
    }
}
