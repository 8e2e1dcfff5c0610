//! What the tests share with the `compat` program. The tests are in `main.rs`.

pub mod acls;
pub mod javac;
pub mod schemathesis;
