//! The files of support bundles: gzipped tar archives, written atomically and read with a size limit.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use tar::{Archive, Builder, Header};

use crate::clock;

const BLOCK_BYTES: usize = 512;
/// An archive that decompresses to more than this is not a bundle.
const MAX_DECOMPRESSED_BYTES: u64 = 512 << 20;

/// Writes under a temporary name, and renames the file once everything is on disk.
pub(crate) fn write(path: &Path, contents: &[(String, Vec<u8>)]) -> io::Result<u64> {
    let part = path.with_extension("part");
    let mut builder = Builder::new(GzEncoder::new(File::create(&part)?, Compression::default()));
    for (name, content) in contents {
        let mut header = Header::new_ustar();
        header.set_size(content.len() as u64);
        header.set_mode(0o644);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(clock::wall_ms() / 1000);
        builder.append_data(&mut header, name, content.as_slice())?;
    }

    let file = builder.into_inner()?.finish()?;
    file.sync_all()?;
    std::fs::rename(&part, path)?;
    Ok(file.metadata()?.len())
}

/// Returns the regular files of an archive, by name. Nothing is extracted to disk.
pub(crate) fn read(path: &Path) -> io::Result<BTreeMap<String, Vec<u8>>> {
    read_tar(GzDecoder::new(File::open(path)?), MAX_DECOMPRESSED_BYTES)
}

fn read_tar(tar: impl Read, max_bytes: u64) -> io::Result<BTreeMap<String, Vec<u8>>> {
    let mut archive = Archive::new(tar.take(max_bytes));
    let mut files = BTreeMap::new();
    // Raw entries are not expanded, so a sparse file cannot grow beyond the limit.
    for entry in archive.entries()?.raw(true) {
        let mut entry = entry?;
        if entry.header().entry_type().is_file() {
            let mut content = Vec::new();
            entry.read_to_end(&mut content)?;
            files.insert(
                String::from_utf8_lossy(&entry.path_bytes()).into_owned(),
                content,
            );
        }
    }

    // `tar` stops at the first of the two empty end blocks, but also at the end of the input.
    let end = archive.into_inner().read_exact(&mut [0; BLOCK_BYTES]);
    end.map_err(|_| io::Error::other("the archive is truncated or too large"))?;
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_and_rejects_truncated_corrupt_and_oversized_archives() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("bundle.tar.gz");
        let contents = [
            ("manifest.json".to_owned(), b"{}".to_vec()),
            ("node-1/metrics.txt".to_owned(), vec![b'x'; 3 * BLOCK_BYTES]),
            ("empty".to_owned(), Vec::new()),
        ];
        write(&path, &contents).unwrap();
        assert_eq!(read(&path).unwrap(), contents.into_iter().collect());

        let mut tar = Vec::new();
        GzDecoder::new(File::open(&path).unwrap())
            .read_to_end(&mut tar)
            .unwrap();
        for cut in 0..tar.len() {
            assert!(read_tar(&tar[..cut], u64::MAX).is_err(), "{cut}");
            assert!(read_tar(&tar[..], cut as u64).is_err(), "{cut}");
        }
        tar[3] ^= 1;
        assert!(read_tar(&tar[..], u64::MAX).is_err());
        std::fs::write(&path, "no archive").unwrap();
        assert!(read(&path).is_err());
    }

    #[test]
    fn sizes_declared_in_headers_allocate_nothing() {
        let read_entry = |kind, size| {
            let mut header = Header::new_gnu();
            header.set_entry_type(kind);
            header.set_size(size);
            let gnu = header.as_gnu_mut().unwrap();
            gnu.set_real_size(1 << 50);
            gnu.sparse[0].set_offset(1 << 50);
            gnu.sparse[0].set_length(0);
            let mut builder = Builder::new(Vec::new());
            builder
                .append_data(&mut header, "huge", io::empty())
                .unwrap();
            read_tar(&builder.into_inner().unwrap()[..], u64::MAX)
        };
        assert!(read_entry(tar::EntryType::GNUSparse, 0).unwrap().is_empty());
        assert!(read_entry(tar::EntryType::Regular, 1 << 50).is_err());
        assert!(read_entry(tar::EntryType::GNULongName, 1 << 50).is_err());
    }
}
