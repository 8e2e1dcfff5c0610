//! The record batches of a Fetch response.

use chronik_records::{BatchError, BatchHeader, batch};

/// Iterates over the complete batches. A broker truncates the last one when it reaches a size limit; that one is left
/// for the next fetch.
pub fn complete_batches(
    bytes: &[u8],
) -> impl Iterator<Item = Result<(BatchHeader, &[u8]), BatchError>> {
    batch::each(bytes).take_while(|batch| match batch {
        Err(BatchError::Short(_)) => false,
        Err(BatchError::Length { declared, actual }) => *declared <= *actual as i64,
        _ => true,
    })
}

/// Like [`complete_batches`], and verifies each batch's CRC.
pub fn verified_batches(
    bytes: &[u8],
) -> impl Iterator<Item = Result<(BatchHeader, &[u8]), BatchError>> {
    complete_batches(bytes).map(|batch| {
        let (header, bytes) = batch?;
        let declared = header.crc;
        let computed = batch::checksum(bytes);
        if declared != computed {
            return Err(BatchError::Checksum { declared, computed });
        }
        Ok((header, bytes))
    })
}
