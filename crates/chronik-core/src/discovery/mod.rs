//! How nodes find each other: at which address a member is dialed, and when nodes found through DNS form a cluster.

mod addresses;
mod bootstrap;

pub use addresses::{AddressBook, Addresses, ProbeResponse, RetiredAddresses};
pub use bootstrap::{
    Decision, Report, Stage, Voter, Wait, decide, decide_without_proposing, is_listed_as_voter,
};
