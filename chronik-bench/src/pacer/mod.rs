//! The intended send time of each message: an absolute schedule that slow responses cannot shift.

mod profile;
mod schedule;
mod wait;

pub(crate) use profile::{Profile, ProfileText};
pub(crate) use schedule::{Arrival, Schedule};
pub(crate) use wait::Pacing;
