//! Seeds that detect a bug that the code once had. They run with every test run.
//!
//! Changing what seeds decide changes the run of each: reintroduce each bug and find a new seed for it. A scenario worth
//! keeping permanently belongs in a script.

/// The seed, the invariant that the bug violates, and the bug.
pub(crate) const PINNED: &[(u64, &str)] = &[
    (
        214,
        "a healed cluster converges: `Stored::commit` ignored `members_as_of`, so a removed leader forgot on restart that its removal was committed",
    ),
    (
        79,
        "all replicas have the same members: the convergence check did not wait for a leader with a slow disk, which applies later than its followers",
    ),
    (
        2,
        "an acknowledged batch has the required replicas: `replicated_index` trusted the commit index, although a voter was added since",
    ),
];
