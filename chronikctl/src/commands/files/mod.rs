//! `chronikctl export`, `diff` and `apply`: topics, ACLs and quotas in a file.

pub(crate) mod apply;
mod compare;
pub(crate) mod diff;
pub(crate) mod export;
mod format;
mod state;
#[cfg(test)]
mod tests;

pub(crate) use format::ClusterFile;
