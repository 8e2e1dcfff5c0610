//! The Kafka protocol as a source of the model.

pub(crate) mod lookup;
