//! Plans and executes a list of writes to topics, settings, offsets, ACLs and quotas, for `apply` and `journal undo`.
//!
//! The cluster validates the requests before the first is sent. A batch is not atomic: it stops at the first failure.

mod present;
mod steps;

use std::collections::BTreeSet;

use chronik_admin::{CheckCode, Code};

use self::present::Present;
use self::steps::{Request, Step};
use super::access::{Access, AccessChange};
use super::configs::{self, Changes};
use super::deletion::Deletion;
use super::items::{Item, items};
use super::offsets::{self, Move};
use super::topics::{self, KEYS_WILL_MOVE, NewTopic, PlannedTopics};
use super::verify::{self, Rejections, VERIFY_TIMEOUT};
use super::{Change, Plan, Target, Value};
use crate::args::Consent;
use crate::cluster::access;
use crate::cluster::definitions::TopicDefinitions;
use crate::cluster::groups::requests::find_and_describe;
use crate::cluster::kafka::lookup::offset_bounds;
use crate::exit::{Failure, Verdict};
use crate::kafka::Kafka;
use crate::output::{Progress, Report, Tone};
use crate::session::Session;
use crate::views::access::describe_entity;

pub(crate) struct Batch<'a> {
    session: &'a Session,
    /// ACLs and quotas can do without the Kafka port, so a failure to connect counts only when a write needs it.
    kafka: Result<Kafka, Failure>,
    /// Opened for the first ACL or quota.
    access: Option<Box<AccessChange<'a>>>,
    deletion: Deletion,
    steps: Vec<Step>,
    pub(crate) plan: Plan,
}

impl<'a> Batch<'a> {
    pub(crate) async fn begin(session: &'a Session, action: &str) -> Result<Batch<'a>, Failure> {
        let kafka = session.verified_kafka().await;
        let cluster_id = match &kafka {
            Ok(kafka) => kafka.cluster_id.clone(),
            Err(failure) if failure.error.code == Code::WrongCluster => return Err(failure.clone()),
            Err(failure) => {
                let (_, status) = access::status(session).await.map_err(|_| failure.clone())?;
                status.cluster_id
            }
        };

        Ok(Batch {
            session,
            kafka,
            access: None,
            deletion: Deletion::default(),
            steps: Vec::new(),
            plan: Plan::new(session, &cluster_id, action),
        })
    }

    pub(crate) fn kafka(&mut self) -> Result<&mut Kafka, Failure> {
        connected(&mut self.kafka)
    }

    /// Returns the value that the target of each write has now.
    pub(crate) async fn read_values(&mut self, writes: &[Change]) -> Result<Vec<Value>, Failure> {
        let present = Box::pin(Present::read(self.session, &mut self.kafka, writes)).await?;
        Ok(writes
            .iter()
            .map(|write| present.value_of(&write.target))
            .collect())
    }

    /// Returns the present ids of the topics that these writes concern.
    pub(crate) async fn read_topic_ids(
        &mut self,
        writes: &[Change],
    ) -> Result<PlannedTopics, Failure> {
        let names: BTreeSet<&str> = writes
            .iter()
            .filter_map(|write| write.target.topic())
            .collect();
        if names.is_empty() {
            return Ok(PlannedTopics::default());
        }
        let names: Vec<String> = names.into_iter().map(str::to_owned).collect();
        PlannedTopics::read(self.kafka()?, &names).await
    }

    /// Validates the writes and fills the plan. `definitions` describes the topics that they create.
    pub(crate) async fn prepare(
        &mut self,
        writes: Vec<Change>,
        definitions: &TopicDefinitions,
    ) -> Result<(), Failure> {
        self.plan.topics = self.read_topic_ids(&writes).await?;

        let mut progress = Progress::new();
        let total = writes.len() as u64;
        for step in steps::group_writes(writes, definitions)? {
            progress.show_count(self.plan.writes.len() as u64, total, "validation", None);
            Box::pin(self.plan_step(&step)).await?;
            self.plan.writes.extend_from_slice(&step.writes);
            self.steps.push(step);
        }

        if let Some(access) = &mut self.access {
            access.plan.writes.clone_from(&self.plan.writes);
            access.check_acl_lockout()?;
            self.plan.checks.append(&mut access.plan.checks);
        }
        Ok(())
    }

    async fn plan_step(&mut self, step: &Step) -> Result<(), Failure> {
        if !matches!(
            step.request,
            Request::CreateTopics(_) | Request::DeleteTopics(_)
        ) {
            self.plan
                .changes
                .extend(step.writes.iter().map(Change::describe_in_full));
        }

        match &step.request {
            Request::CreateTopics(new) => self.plan_creation(new).await?,
            Request::AlterConfigs {
                resource,
                set,
                reset,
            } => {
                let changes = Changes {
                    resource: resource.clone(),
                    set,
                    reset,
                };
                configs::alter(self.kafka()?, &changes, true).await?;
            }
            Request::AddPartitions { topic, total } => {
                topics::add_partitions(self.kafka()?, topic, *total, true).await?;
                self.plan.change(format!("topic {topic}: {KEYS_WILL_MOVE}"));
            }
            Request::MoveOffsets { group, moves } => self.plan_moves(group, moves).await?,
            Request::AlterQuota(request) => {
                if let Err(mut failure) = self.open_access().await?.preview(request).await {
                    failure.error.message.insert_str(
                        0,
                        &format!("quotas of {}: ", describe_entity(&request.entity)),
                    );
                    if failure.error.code == Code::InvalidArgument {
                        return Err(failure.hint("chronikctl quota set --help"));
                    }
                    return Err(failure);
                }
            }
            Request::CreateAcls(request) => _ = self.open_access().await?.preview(request).await?,
            Request::DeleteAcls(request) => _ = self.open_access().await?.preview(request).await?,
            Request::DeleteTopics(names) => {
                self.deletion = Deletion::plan(
                    self.session,
                    &mut self.plan,
                    connected(&mut self.kafka)?,
                    names,
                )
                .await?;
            }
        }
        Ok(())
    }

    async fn plan_creation(&mut self, new: &[NewTopic]) -> Result<(), Failure> {
        for topic in new {
            self.plan.change(format!(
                "create topic {}: {}",
                topic.name,
                topic.describe_layout()
            ));
        }

        let validated = topics::create(self.kafka()?, new, true).await?;
        self.plan.changes.extend(topics::list_notices(&validated));
        validated.into_iter().try_for_each(|topic| topic.outcome)
    }

    async fn plan_moves(&mut self, group: &str, moves: &[Move]) -> Result<(), Failure> {
        let kafka = connected(&mut self.kafka)?;
        let (_, described) = find_and_describe(kafka, group).await?;
        offsets::check_not_consuming(&mut self.plan, kafka, &described, None).await;

        for of_topic in moves.chunk_by(|first, second| first.topic == second.topic) {
            let (starts, ends) = offset_bounds(kafka, &of_topic[0].topic).await;
            for step in of_topic {
                let Some(to) = step.to else { continue };
                let is_below = starts.get(&step.partition).is_some_and(|start| to < *start);
                let is_beyond = ends.get(&step.partition).is_some_and(|end| to > *end);
                if is_below || is_beyond {
                    let message = format!(
                        "offset {to} is outside the log of {}, so its consumer would fall back on auto.offset.reset",
                        step.name()
                    );
                    self.plan.check(CheckCode::OffsetOutOfRange, false, message);
                }
            }
        }
        Ok(())
    }

    /// Asks for consent and sends the writes. If there are none, the report says `if_empty`.
    pub(crate) async fn execute(
        &mut self,
        consent: &Consent,
        if_empty: &str,
    ) -> Result<Report, Failure> {
        if self.steps.is_empty() && self.plan.checks.is_empty() {
            if !consent.dry_run {
                let mut report = items(&self.plan.cluster_id, "change", "done", Vec::new());
                report
                    .headlines
                    .push((Tone::Plain, format!("nothing to do: {if_empty}")));
                return Ok(report);
            }
            self.plan.change(format!("none: {if_empty}"));
        }

        super::execute(
            self.session,
            consent,
            self.plan.clone(),
            Box::pin(self.send_all(consent)),
        )
        .await
    }

    async fn send_all(&mut self, consent: &Consent) -> Result<Report, Failure> {
        self.check_unchanged().await?;

        let mut progress = Progress::new();
        let mut outcomes = Vec::new();
        let mut has_stopped = false;
        for step in std::mem::take(&mut self.steps) {
            progress.show_count(
                outcomes.len() as u64,
                self.plan.writes.len() as u64,
                "change",
                None,
            );
            let sent = if has_stopped {
                Err(Failure::declined(
                    "not sent, because an earlier change did not succeed",
                ))
            } else {
                Box::pin(self.send_step(&step, consent)).await
            };

            let sent =
                sent.unwrap_or_else(|failure| vec![Item::of("", Err(failure)); step.writes.len()]);
            for (write, mut item) in step.writes.iter().zip(sent) {
                item.name = write.describe_in_full();
                has_stopped |= item.verdict != Verdict::Yes;
                outcomes.push(item);
            }
        }

        let first_error = outcomes.iter().find_map(|item| item.error.clone());
        let mut report = items(&self.plan.cluster_id, "change", "done", outcomes);
        if let Some(error) = first_error {
            report
                .footers
                .push((Tone::Bad, format!("stopped: {error}")));
            report.footers.push((
                Tone::Plain,
                "fix the cause, and run the command again to make the remaining changes".to_owned(),
            ));
        }
        Ok(report)
    }

    /// Another operator may have made a change while this one was reading the plan.
    async fn check_unchanged(&mut self) -> Result<(), Failure> {
        if let Ok(kafka) = &mut self.kafka {
            self.plan.topics.check_not_recreated(kafka).await?;
        }

        let writes = self.plan.writes.clone();
        let values = self.read_values(&writes).await?;
        for (write, now) in writes.iter().zip(values) {
            if !now.is_same(&write.before) {
                let other = Change::new(write.target.clone(), write.before.clone(), now);
                let message = format!(
                    "nothing was changed: there has been another change since the plan was made: {}",
                    other.describe_in_full()
                );
                return Err(Failure::new(Code::Stale, message).hint("repeat with --dry-run"));
            }
        }
        Ok(())
    }

    /// Sends and verifies one request, and returns an item for each of its writes.
    async fn send_step(&mut self, step: &Step, consent: &Consent) -> Result<Vec<Item>, Failure> {
        let mut rejections = Rejections::new();
        match &step.request {
            Request::CreateTopics(new) => {
                rejections =
                    topics::list_rejections(topics::create(self.kafka()?, new, false).await?);
            }
            Request::AlterConfigs {
                resource,
                set,
                reset,
            } => {
                let changes = Changes {
                    resource: resource.clone(),
                    set,
                    reset,
                };
                configs::alter(self.kafka()?, &changes, false).await?;
            }
            Request::AddPartitions { topic, total } => {
                topics::add_partitions(self.kafka()?, topic, *total, false).await?
            }
            Request::MoveOffsets { group, moves } => {
                let (coordinator, _) = find_and_describe(self.kafka()?, group).await?;
                return offsets::execute(self.kafka()?, coordinator, group, moves).await;
            }
            Request::AlterQuota(request) => return self.send_access(request, &step.writes).await,
            Request::CreateAcls(request) => return self.send_access(request, &step.writes).await,
            Request::DeleteAcls(request) => return self.send_access(request, &step.writes).await,
            Request::DeleteTopics(_) => {
                return self
                    .deletion
                    .execute(connected(&mut self.kafka)?, consent)
                    .await;
            }
        }
        verify::await_items(self.kafka()?, &step.writes, rejections, VERIFY_TIMEOUT).await
    }

    async fn send_access(
        &mut self,
        request: &impl Access,
        writes: &[Change],
    ) -> Result<Vec<Item>, Failure> {
        let access = self.open_access().await?;
        access.plan.writes = writes.to_vec();
        // The admin API would take a second request with the same id for a retry of the first.
        access.plan.request_id = uuid::Uuid::new_v4().to_string();

        let report = Box::pin(access.apply(request, |_, _| {})).await?;
        let mismatch = match report.warnings.first() {
            _ if report.verdict == Verdict::Yes => None,
            Some(warning) => Some(warning.message.clone()),
            None => Some("a node has not applied the change yet".to_owned()),
        };
        Ok(vec![Item::accepted("", mismatch); writes.len()])
    }

    async fn open_access(&mut self) -> Result<&mut AccessChange<'a>, Failure> {
        let access = match self.access.take() {
            Some(access) => access,
            None => Box::new(
                Box::pin(AccessChange::begin(
                    self.session,
                    &self.plan.action,
                    &self.plan.status_command,
                ))
                .await?,
            ),
        };
        Ok(&mut **self.access.insert(access))
    }

    /// The authorization mode, if the batch changes ACLs.
    pub(crate) fn authorization_mode(&self) -> Option<&str> {
        if !self
            .plan
            .writes
            .iter()
            .any(|write| matches!(write.target, Target::Acl { .. }))
        {
            return None;
        }
        Some(self.access.as_ref()?.status.authorization_mode.as_str())
    }
}

fn connected(kafka: &mut Result<Kafka, Failure>) -> Result<&mut Kafka, Failure> {
    kafka.as_mut().map_err(|failure| failure.clone())
}
