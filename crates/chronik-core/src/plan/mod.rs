//! Pure planners: they compute the next step from the current state, and the caller executes it.

pub mod growth;
pub mod handover;
pub mod hold;
pub mod membership;
pub mod placement;
pub mod rebalance;
pub mod recovery;
pub mod restore;
pub mod zones;

#[cfg(test)]
mod tests;
