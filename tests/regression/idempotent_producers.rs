//! Idempotent producers of three client libraries, each in its own process, and the acknowledgements that they
//! received.
