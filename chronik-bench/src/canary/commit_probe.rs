//! Commits the position of one partition in one group. It does not join the group, so several canaries can share it.

use chronik_client::{Broker, first_entry, requests};

use super::link::{Link, ProbeError, check_code};
use super::metrics::{Labels, Operation};
use super::probe::{Attempt, Outcome, Probe};
use super::shared::Shared;
use super::topology::GROUPS_PER_PARTITION;

pub(super) struct CommitProbe<'a> {
    shared: &'a Shared,
    link: Link<'a>,
    group: String,
    partition: i32,
    last_coordinator: Option<i32>,
    /// The coordinator's address, until a commit fails.
    address: Option<String>,
}

impl<'a> CommitProbe<'a> {
    pub(super) fn new(shared: &'a Shared, number: i32) -> Self {
        Self {
            shared,
            link: Link::new(shared),
            group: format!("{}-{number}", shared.settings().topic),
            partition: number / GROUPS_PER_PARTITION,
            last_coordinator: None,
            address: None,
        }
    }

    fn commit_offset(&mut self, offset: i64, attempt: Attempt) -> Result<(), ProbeError> {
        let address = match self.address.take() {
            Some(address) => address,
            None => self.find_coordinator(attempt)?,
        };

        let topic = &self.shared.settings().topic;
        let request = requests::offset_commit(&self.group, topic, [(self.partition, offset)]);
        let response = self.link.call(&address, &request, attempt)?;
        check_code(first_entry(first_entry(response.topics)?.partitions)?.error_code)?;

        self.address = Some(address);
        Ok(())
    }

    fn find_coordinator(&mut self, attempt: Attempt) -> Result<String, ProbeError> {
        let address = self.shared.topology().choose_live_address()?;
        let request = requests::find_group_coordinator(&self.group);
        let response = self.link.call(&address, &request, attempt)?;
        check_code(response.error_code)?;

        let coordinator = Broker {
            id: response.node_id.0,
            host: response.host.to_string(),
            port: response.port,
        };
        self.last_coordinator = Some(coordinator.id);
        Ok(coordinator.endpoint())
    }
}

impl Probe for CommitProbe<'_> {
    fn run_attempt(&mut self, attempt: Attempt) -> Vec<Outcome> {
        let Some(offset) = self.shared.topology().position(self.partition) else {
            return Vec::new();
        };

        // The wait for a failover is charged to the coordinator that failed, and not to its successor. After a failed
        // attempt the coordinator is unknown, and the old one must not get the credit for the new one's success.
        let first_coordinator = if self.address.is_some() {
            self.last_coordinator
        } else {
            None
        };
        let latency = attempt.retry(|| self.commit_offset(offset, attempt));
        let labels = Labels::new(
            first_coordinator.or(self.last_coordinator),
            Operation::Commit,
        );
        vec![Outcome { labels, latency }]
    }
}
