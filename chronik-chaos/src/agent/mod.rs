//! `chronik-chaos agent`: injects faults on the host of one deployed broker, as the tool asks over standard input.
//!
//! No fault depends on the tool to end. The agent heals at the fault's deadline, at the end of its input, and when the
//! tool falls silent. If the agent itself dies, the kernel releases what it held, and a timer process (`undo`) does the
//! rest.

mod ballast;
mod broker;
mod delay;
mod faults;
mod firewall;
mod host;
mod pause;
mod pod;
mod process;
pub(crate) mod protocol;
mod serve;
mod service;
mod start_command;
mod throttle;
mod undo;

pub(crate) use pod::idle;
pub(crate) use serve::serve;
pub(crate) use undo::run_timer;
