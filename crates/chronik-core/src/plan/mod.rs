//! Pure planners: they compute the next step from the current state, and the caller executes it.

pub mod membership;
pub mod placement;
pub mod rebalance;
pub mod succession;

#[cfg(test)]
mod tests;
