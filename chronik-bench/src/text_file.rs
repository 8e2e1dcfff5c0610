//! Reads a small file that the user has named, in bounded memory even if the name is that of a dump or a device.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

const BYTES_MAX: u64 = 16 << 20;

pub(crate) fn read(path: impl AsRef<Path>) -> io::Result<String> {
    let mut text = String::new();
    File::open(path)?
        .take(BYTES_MAX + 1)
        .read_to_string(&mut text)?;
    if text.len() as u64 > BYTES_MAX {
        return Err(io::Error::other(
            "the file is larger than 16 MiB; check its name",
        ));
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endless_file_is_refused() {
        assert!(
            read("/dev/zero")
                .unwrap_err()
                .to_string()
                .contains("larger")
        );
    }
}
