//! `chronikctl health`, whose report `wait healthy` shares.

pub(crate) use crate::views::health::{Args, run};
