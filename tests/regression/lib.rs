//! Third-party test tools that the tests share with xtask. The tests are in `main.rs`.

pub mod javac;
pub mod schemathesis;
