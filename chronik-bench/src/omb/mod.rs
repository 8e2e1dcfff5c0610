//! Runs the files of the OpenMessaging Benchmark (OMB), by translating them into options of this tool.

mod command_line;
mod driver;
mod translation;
mod workload;

#[cfg(test)]
mod tests;

pub(crate) use command_line::{OmbArguments, expand};
