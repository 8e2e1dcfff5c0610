//! `chronik-chaos proxy` between third-party clients and real brokers, both Chronik and Apache Kafka.

mod command;
mod findings;
mod harness;
mod ledger;
mod libraries;
mod scenarios;
mod transparency;
mod wire;
