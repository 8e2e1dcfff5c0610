//! How nodes find each other: at which address a member is dialed, when empty nodes form a cluster, and which peers
//! belong to another one.

mod addresses;
mod bootstrap;
mod foreign;
mod peer_list;
mod survivors;

pub use addresses::{AddressBook, Addresses, ProbeResponse, RetiredAddresses};
pub use bootstrap::{Decision, Report, Stage, Voter, Wait, decide, decide_without_proposing};
pub use foreign::{ForeignNode, ForeignNodes};
pub use peer_list::{Obstacle, PeerListBootstrap, PeerListRules, PeerState, ProbeRound};
pub use survivors::Survivors;
