//! Third-party test tools that the tests share with the `compat` program. The tests are in `main.rs`.

pub mod javac;
pub mod schemathesis;
