//! The write path: the handle that queues tasks, the WAL thread that appends them, and its manifest of live entries.

pub(crate) mod appender;
pub(crate) mod manifest;
pub(crate) mod writer;
