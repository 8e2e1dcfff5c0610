//! Gives back the spare memory of queues. A node has a dozen queues for each replica, and most replicas are idle.

use std::collections::VecDeque;

/// Frees the spare capacity of a queue that uses a quarter of it at most. The threshold keeps a queue from being copied
/// again and again while its length varies a little.
pub fn shrink_if_sparse<T>(queue: &mut VecDeque<T>) {
    if queue.len() <= queue.capacity() / 4 {
        queue.shrink_to_fit();
    }
}
