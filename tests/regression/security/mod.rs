//! TLS, authentication, authorization and quotas, and the helpers that the tests of a secured cluster share.

mod acls;
mod admin;
mod client_certificates;
mod ctl;
mod foreign;
mod kafka_tools;
mod listeners;
mod matrix;
mod peer;
mod quotas;
mod rotation;
mod sasl;
mod startup;
mod tool_clients;
mod verbs;
