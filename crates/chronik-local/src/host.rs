//! Separate hosts for nodes: network namespaces that were created elsewhere.

use std::ffi::OsString;
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::AsFd;
use std::path::PathBuf;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::chronik::Listeners;
use crate::error::LocalError;
use crate::process::Launch;

/// Listener ports of a node that has its host to itself.
const KAFKA_PORT: u16 = 9092;
const PEER_PORT: u16 = 9192;
const ADMIN_PORT: u16 = 9292;

/// An address, and the network namespace that owns it.
#[derive(Clone, Debug)]
pub struct Host {
    pub address: Ipv4Addr,
    pub namespace: PathBuf,
}

impl Host {
    /// Moves the calling thread into this host's namespace permanently; processes that it starts inherit it.
    pub fn enter(&self) -> Result<(), LocalError> {
        let namespace =
            File::open(&self.namespace).map_err(LocalError::file("open", &self.namespace))?;
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))
            .map_err(|error| LocalError::file("enter", &self.namespace)(error.into()))
    }

    pub(crate) fn listeners(&self) -> Listeners {
        let at = |port| SocketAddr::from((self.address, port));
        Listeners {
            kafka: at(KAFKA_PORT),
            peer: at(PEER_PORT),
            admin: at(ADMIN_PORT),
        }
    }

    /// Wraps the command line to run on this host; `nsenter` execs the program, so the pid stays the same.
    pub(crate) fn settle(&self, launch: &mut Launch) {
        let program = std::mem::replace(&mut launch.program, "nsenter".into());
        let mut before: Vec<OsString> = vec![
            format!("--net={}", self.namespace.display()).into(),
            "--".into(),
            program.into(),
        ];
        before.append(&mut launch.args);
        launch.args = before;
    }
}
