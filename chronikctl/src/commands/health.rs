//! `chronikctl health`, which `cluster health` and `wait healthy` share.

pub(crate) use crate::views::health::{Args, run};
