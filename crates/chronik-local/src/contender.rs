//! A subject of a comparison: a kind of broker and a node count, with default settings.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::chronik::ChronikOptions;
use crate::cluster::Cluster;
use crate::error::LocalError;
use crate::kafka::KafkaOptions;
use crate::security::Security;

/// The software of a broker. On a command line it is `kafka` or `chronik`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    Kafka,
    Chronik,
}

/// A kind of broker and a node count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contender {
    pub kind: Kind,
    pub nodes: usize,
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Kafka => "Apache Kafka",
            Self::Chronik => "Chronik",
        }
    }

    fn id(self) -> &'static str {
        match self {
            Self::Kafka => "kafka",
            Self::Chronik => "chronik",
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.id())
    }
}

impl FromStr for Kind {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let known = [Self::Kafka, Self::Chronik];
        let found = known.into_iter().find(|kind| kind.id() == text);
        found.ok_or_else(|| format!("{text:?} is neither kafka nor chronik"))
    }
}

impl Contender {
    /// Starts all nodes with these settings on top of the defaults; they are killed when the returned handle is
    /// dropped.
    pub fn start(
        self,
        server: &Path,
        dir: &Path,
        settings: &BTreeMap<String, String>,
    ) -> Result<Cluster, LocalError> {
        let mut cluster = self.spawn(server, dir, settings, None)?;
        let ids = cluster.ids();
        cluster.await_ready(&ids)?;
        Ok(cluster)
    }

    /// Like [`Self::start`], but does not wait, and can secure the nodes.
    pub fn spawn(
        self,
        server: &Path,
        dir: &Path,
        settings: &BTreeMap<String, String>,
        security: Option<&Security>,
    ) -> Result<Cluster, LocalError> {
        let mut kafka = KafkaOptions::new(dir);
        let mut chronik = ChronikOptions::with_server_defaults(server, dir);
        if let Some(security) = security {
            kafka = kafka.secured(security);
            chronik = chronik.secured(security);
        }
        for (key, value) in settings {
            kafka = kafka.with(key, value);
            chronik = chronik.with(key, value);
        }

        let mut cluster = match self.kind {
            Kind::Kafka => kafka.cluster(self.nodes)?,
            Kind::Chronik => chronik.cluster(self.nodes)?,
        };
        cluster.spawn(&cluster.ids())?;
        Ok(cluster)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_round_trip() {
        for kind in [Kind::Kafka, Kind::Chronik] {
            assert_eq!(kind.to_string().parse(), Ok(kind));
        }
        assert!("redpanda".parse::<Kind>().is_err());
    }
}
