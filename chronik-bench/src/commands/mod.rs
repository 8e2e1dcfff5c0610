//! One file per subcommand.

pub(crate) mod agent;
pub(crate) mod backlog;
pub(crate) mod baseline;
pub(crate) mod calibrate;
pub(crate) mod canary;
pub(crate) mod capture;
pub(crate) mod clean;
pub(crate) mod compare;
pub(crate) mod doctor;
pub(crate) mod find_max;
pub(crate) mod report;
pub(crate) mod run;
pub(crate) mod schema;
pub(crate) mod suite;
pub(crate) mod verify;
