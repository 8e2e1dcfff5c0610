//! Transactions: their coordinator, and what it exchanges with the leaders of partitions.
//!
//! A partition takes a transactional batch only after the coordinator has durably enlisted it ([`Enlist`]), and every
//! enlisted partition gets a marker ([`End`]), so no transaction can hang. As a second defence, a leader asks about
//! transactions that stay open ([`Inquiry`]). The partition's side is in [`crate::partition`].

pub mod coordinator;
mod message;

pub use message::{
    End, Enlist, EnlistError, Grant, Inquiry, Outcome, ProducerEpoch, Serial, Standing,
};
