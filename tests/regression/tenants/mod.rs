//! One tenant cannot hurt another: what a user with few rights can cost a node, and the other users.

mod catalog;
mod cost;
mod groups;
mod identity;
mod neighbours;
mod pools;
