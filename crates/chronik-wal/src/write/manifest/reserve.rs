//! Computes how much disk space the log must hold back, so that the mover can always empty a full disk.

use super::LogManifest;
use crate::limits::{GROUP_COST_BYTES, ROUND_MAX_BYTES};

/// The ballast holds a round of the fullest segment, its checkpoint, and what the rounds before it may lose.
pub(crate) fn ballast_bytes(
    manifest: &LogManifest,
    segment_bytes: u64,
    checkpoint_bytes: u64,
) -> u64 {
    // Segments from before a change of the setting may be larger than new ones.
    let mut round_bytes = segment_bytes;
    for used in manifest.segments() {
        round_bytes = round_bytes.max(used.live_bytes.min(used.file_bytes));
    }

    let groups = manifest.groups.len() as u64;
    let padding = round_bytes.min(groups * 2 * GROUP_COST_BYTES);
    let extra = (padding + checkpoint_bytes).min(2 * round_bytes) + max_padding_loss(manifest);

    // Rounded, so that the file is rarely made anew.
    let step = extra.next_power_of_two().min(segment_bytes);
    round_bytes.next_multiple_of(segment_bytes) + extra.next_multiple_of(step)
}

/// A group's older entries move first. If the deleted records are recent, the mover therefore works through old segments
/// without waste before it gains anything. Each such round pads a file of every group, and so takes more than it frees.
fn max_padding_loss(manifest: &LogManifest) -> u64 {
    let mut loss_one_by_one = 0;
    let mut dense_bytes = 0;
    for used in manifest.segments() {
        let padding = used.live_spans * GROUP_COST_BYTES;
        if used.sealed && padding > used.dead_bytes() {
            loss_one_by_one += padding - used.dead_bytes();
            dense_bytes += used.live_bytes;
        }
    }

    // A larger reserve makes for fewer rounds. If each moves what is left of a reserve R and loses P, then R / P rounds
    // move R² / 2P bytes. The limit on the size of a round adds more rounds.
    let round_padding = manifest.groups.len() as u64 * GROUP_COST_BYTES;
    let loss_in_large_rounds = (2 * round_padding).isqrt() * dense_bytes.isqrt()
        + dense_bytes / ROUND_MAX_BYTES * round_padding;
    loss_in_large_rounds.min(loss_one_by_one)
}
