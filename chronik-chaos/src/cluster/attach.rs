//! An external cluster: discovered from one address, with faults limited to what a file says about controlling its
//! nodes.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use chronik_context::{Login, Port, Target, UNATTENDED};
use chronik_local::{LocalError, foreign};
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};

use super::Node;
use crate::contain::UndoAction;
use crate::kafka::{Endpoint, User, metadata};
use crate::scenario::Fault;
use crate::workload::TOPIC;

const METADATA_TIMEOUT: Duration = Duration::from_secs(5);

/// The address of a cluster, and how to control its nodes, keyed by node id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Attachment {
    /// A context of chronikctl, in place of `bootstrap` and `client_config`. A run stores only its name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) context: Option<String>,
    /// `HOST:PORT` of any node.
    #[serde(default)]
    pub(crate) bootstrap: String,
    /// A file with a client's TLS and SASL properties. A run stores only its path.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) client_config: Option<PathBuf>,
    #[serde(default)]
    pub(crate) node: BTreeMap<String, Access>,
}

/// How to control one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Access {
    pub(crate) pid: Option<u32>,
    /// Kills the node immediately; if unset, its process gets SIGKILL.
    pub(crate) kill_cmd: Option<String>,
    /// Restarts the node. A number on the last line of its output is the new pid.
    pub(crate) start_cmd: Option<String>,
}

/// Why attaching to a cluster failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AttachError {
    #[error("cannot read {path}")]
    Read {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error("{path} is not a valid target file")]
    Toml {
        path: PathBuf,
        #[source]
        source: Box<toml::de::Error>,
    },
    #[error("the client properties are not usable: {0}")]
    ClientConfig(String),
    #[error(transparent)]
    Context(#[from] chronik_context::Error),
    #[error("name the cluster either by a context, or by an address and its client properties")]
    Ambiguous,
    #[error("no node responds at {0}: {1}; a secured cluster needs credentials in --client-config")]
    Unreachable(String, String),
    #[error("the address {0}, which a node advertises, cannot be resolved")]
    Unresolved(String),
    #[error("the node ids are {0:?}; chronik-chaos needs consecutive ids from 1")]
    NodeIds(Vec<i32>),
    #[error("the file names node {0}, which the cluster does not have")]
    NoSuchNode(String),
}

impl Attachment {
    /// A file, or just an address.
    pub(crate) fn find(text: &str) -> Result<Attachment, AttachError> {
        let path = Path::new(text);
        if !path.is_file() {
            return Ok(Attachment {
                bootstrap: text.to_owned(),
                ..Attachment::default()
            });
        }

        let content = fs::read_to_string(path).map_err(|source| AttachError::Read {
            path: path.to_owned(),
            source,
        })?;
        toml::from_str(&content).map_err(|source| AttachError::Toml {
            path: path.to_owned(),
            source: Box::new(source),
        })
    }

    /// Returns the address of one node, with the user to connect as.
    pub(crate) fn endpoint(&self) -> Result<Endpoint, AttachError> {
        let has_address = !self.bootstrap.is_empty();
        match &self.context {
            None if has_address => {
                Ok(read_client_config(self.client_config.as_deref())?.at(&self.bootstrap))
            }
            Some(name) if !has_address && self.client_config.is_none() => connect_to_context(name),
            _ => Err(AttachError::Ambiguous),
        }
    }

    /// Returns all nodes, ordered by node id.
    pub(super) fn nodes(&self, endpoint: &Endpoint) -> Result<Vec<Node>, AttachError> {
        let connected = endpoint.connect(METADATA_TIMEOUT);
        let mut brokers = connected
            .and_then(|mut connection| metadata(&mut connection, TOPIC, METADATA_TIMEOUT))
            .map_err(|error| AttachError::Unreachable(endpoint.address.clone(), error.to_string()))?
            .brokers;
        brokers.sort_by_key(|broker| broker.id);

        let numbers: Vec<i32> = brokers.iter().map(|broker| broker.id).collect();
        if !numbers.iter().copied().eq((1..).take(numbers.len())) {
            return Err(AttachError::NodeIds(numbers));
        }
        let known = |name: &&String| numbers.iter().any(|number| number.to_string() == **name);
        if let Some(unknown) = self.node.keys().find(|name| !known(name)) {
            return Err(AttachError::NoSuchNode(unknown.clone()));
        }

        let nodes = (1..).zip(brokers).map(|(number, broker)| {
            let access = self.node.get(&broker.id.to_string()).cloned();
            let external = ExternalNode::new(access.unwrap_or_default());
            let address = broker
                .address()
                .ok_or_else(|| AttachError::Unresolved(broker.endpoint()))?;
            Ok(Node::external(
                number,
                address,
                endpoint.user.at(broker.endpoint()),
                external,
            ))
        });
        nodes.collect()
    }
}

/// Each process of a run reads the context and checks its pinned cluster id, so a password cannot come from a prompt.
pub(crate) fn connect_to_context(name: &str) -> Result<Endpoint, AttachError> {
    let target = Target::connect(name, "chronik-chaos", UNATTENDED)?;
    Ok(User::with_connector(target.connector).at(target.address))
}

/// The user that a file of client properties describes; without a file, plaintext.
pub(crate) fn read_client_config(path: Option<&Path>) -> Result<User, AttachError> {
    let login = Login::new(chronik_context::Access {
        command_config: path.map(|path| path.display().to_string()),
        ..chronik_context::Access::default()
    });
    let connector = login
        .load(UNATTENDED)
        .and_then(|()| login.connector(Port::Kafka));
    connector
        .map(User::with_connector)
        .map_err(|error| AttachError::ClientConfig(error.message))
}

/// An external node, not started by this tool.
#[derive(Debug)]
pub(super) struct ExternalNode {
    access: Access,
    is_down: bool,
}

impl ExternalNode {
    fn new(access: Access) -> ExternalNode {
        ExternalNode {
            access,
            is_down: false,
        }
    }

    /// Returns what is missing to inject a fault.
    pub(super) fn missing_capability(&self, fault: Fault) -> Option<&'static str> {
        let Access {
            pid,
            kill_cmd,
            start_cmd,
        } = &self.access;
        match fault {
            Fault::Storm => None,
            Fault::Pause if pid.is_some() => None,
            Fault::Pause => Some("`pid` of the node in the target's file"),
            Fault::Kill | Fault::Stop | Fault::Restart
                if start_cmd.is_some() && (pid.is_some() || kill_cmd.is_some()) =>
            {
                None
            }
            Fault::Kill | Fault::Stop | Fault::Restart => {
                Some("`start_cmd`, and `pid` or `kill_cmd`, of the node in the target's file")
            }
            _ => Some("a node that this tool started"),
        }
    }

    /// Returns the undo action that heals this fault if the run itself does not.
    pub(super) fn undo_action(&self, fault: Fault) -> Option<UndoAction> {
        match fault {
            Fault::Pause => self.pid().map(UndoAction::Resume),
            Fault::Kill | Fault::Stop | Fault::Restart => {
                self.access.start_cmd.clone().map(UndoAction::Run)
            }
            _ => None,
        }
    }

    pub(super) fn pid(&self) -> Option<u32> {
        if self.is_down { None } else { self.access.pid }
    }

    pub(super) fn is_down(&self) -> bool {
        self.is_down
    }

    pub(super) fn start(&mut self) -> Result<(), LocalError> {
        if !self.is_down {
            return Ok(());
        }
        let Some(command) = &self.access.start_cmd else {
            return Ok(());
        };

        let output = shell(command)?;
        let last = output.lines().last().unwrap_or_default();
        // The previous process's pid may have been reused.
        self.access.pid = last.trim().parse().ok();
        self.is_down = false;
        Ok(())
    }

    pub(super) fn kill(&mut self) -> Result<String, LocalError> {
        let how = match (&self.access.kill_cmd, self.access.pid) {
            (Some(command), _) => shell(command).map(|_| command.clone())?,
            (None, Some(pid)) => signal(pid, Signal::KILL).map(|()| format!("SIGKILL to {pid}"))?,
            (None, None) => return Ok("nothing was done".into()),
        };
        self.is_down = true;
        Ok(how)
    }

    /// Sends SIGTERM if the pid is known.
    pub(super) fn stop(&mut self) -> Result<String, LocalError> {
        let Some(pid) = self.access.pid else {
            return self.kill();
        };
        chronik_local::terminate(pid, STOP_TIMEOUT)?;
        self.is_down = true;
        Ok(format!("{pid} shut down gracefully"))
    }
}

const STOP_TIMEOUT: Duration = Duration::from_secs(60);

fn shell(command: &str) -> Result<String, LocalError> {
    foreign::run(command, Command::new("sh").args(["-c", command]))
}

pub(super) fn signal(pid: u32, signal: Signal) -> Result<(), LocalError> {
    let target = i32::try_from(pid).ok().and_then(Pid::from_raw);
    let sent = target.map_or(Err(rustix::io::Errno::SRCH), |target| {
        kill_process(target, signal)
    });
    sent.map_err(|error| LocalError::Signal {
        pid,
        source: error.into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_target_file_enables_process_faults() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("target.toml");
        let text = "bootstrap = \"localhost:1\"\nnode.1 = { pid = 7, start_cmd = \"true\" }\n";
        fs::write(&path, text).unwrap();

        let attachment = Attachment::find(&path.display().to_string()).unwrap();
        let external = ExternalNode::new(attachment.node["1"].clone());
        assert_eq!(external.missing_capability(Fault::Kill), None);
        assert_eq!(external.missing_capability(Fault::Pause), None);
        assert!(external.missing_capability(Fault::PowerLoss).is_some());

        let bare = Attachment::find("localhost:1").unwrap();
        assert_eq!(bare.bootstrap, "localhost:1");
        let external = ExternalNode::new(Access::default());
        assert_eq!(external.missing_capability(Fault::Storm), None);
        assert!(external.missing_capability(Fault::Kill).is_some());
    }
}
