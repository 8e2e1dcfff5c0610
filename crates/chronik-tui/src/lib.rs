//! The look that the dashboard of `chronikctl` and the live view of `chronik-bench` share: colours, panels and charts.
//!
//! This crate draws into a buffer. It knows neither a cluster nor a terminal.

pub mod canvas;
pub mod chart;
mod palette;
mod unit;

pub use palette::{Palette, Tone};
pub use unit::{Unit, bytes};
