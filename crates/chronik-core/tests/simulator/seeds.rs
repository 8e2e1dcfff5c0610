//! Seeds that found a bug, and what it was. They run with every test run.
//!
//! Changing what seeds decide changes the run of each; a scenario worth keeping permanently belongs in a script.

/// The seed, and the invariant that it saw violated.
pub(crate) const PINNED: &[(u64, &str)] = &[
    (
        158,
        "a cluster without faults agrees: a removed leader forgot with its restart that its removal was committed",
    ),
    (
        1376,
        "all replicas know the same members: a leader whose disk is slow applies later than its followers",
    ),
    (
        1886,
        "acknowledged is held by as many as asked for: a voter more made a majority of before look like one of now",
    ),
];
