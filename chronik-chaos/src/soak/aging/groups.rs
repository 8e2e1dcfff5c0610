//! Consumer groups of both protocols. The only member of each commits an offset, and then leaves or falls silent.
//!
//! The retention of offsets is fixed at seven days, so the workload deletes its groups.

use std::time::Duration;

use chronik_client::{Call, first_entry, millis, requests, text, topic_name};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{ConsumerGroupHeartbeatRequest, DeleteGroupsRequest, GroupId};

use super::client::{Client, split_error_code};
use super::{AGING_PREFIX, Activity, Aging, Failure};
use crate::kafka::{
    Answer, Connection, committed_offsets, encode_assignment, error_code, join_group, leave_group,
    sync_group,
};
use crate::soak::clients::CALL_TIMEOUT;

/// The shortest that a broker accepts.
const SESSION_TIMEOUT: Duration = Duration::from_secs(6);
const JOIN_EPOCH: i32 = 0;
const LEAVE_EPOCH: i32 = -1;

/// The member's session has run out during an outage, or a delayed copy of its join has begun another generation.
const MEMBERSHIP_LOST: [ResponseError; 5] = [
    ResponseError::UnknownMemberId,
    ResponseError::IllegalGeneration,
    ResponseError::RebalanceInProgress,
    ResponseError::StaleMemberEpoch,
    ResponseError::GroupIdNotFound,
];

struct Member {
    group: String,
    id: String,
    /// The generation, in a classic group.
    epoch: i32,
    is_classic: bool,
    falls_silent: bool,
    committed_offset: Option<u64>,
}

pub(super) fn churn_groups(aging: &Aging) -> Result<(), Failure> {
    let mut operator = Client::for_operator(aging);
    let topic = operator.create_topic("groups", &[])?;
    let mut client = Client::new(aging, "groups");
    client.await_coordinator(&requests::find_group_coordinator(AGING_PREFIX))?;

    aging.repeat_rounds(aging.spec.round.0, |round| {
        let mut members = Vec::new();
        for number in aging.spec.client_numbers(round) {
            members.push(run_member(&mut client, &topic, number)?);
        }

        for member in members {
            check_offset(&mut client, &topic, &member)?;
            if !delete_group(&mut operator, &member.group)? || member.committed_offset.is_none() {
                continue;
            }

            if member.is_classic {
                aging.count(Activity::ClassicGroupsDeleted, 1);
            } else {
                aging.count(Activity::ConsumerGroupsDeleted, 1);
            }
            if member.falls_silent {
                aging.count(Activity::GroupMembersExpired, 1);
            }
        }
        Ok(())
    })
}

fn run_member(client: &mut Client, topic: &str, number: u64) -> Result<Member, Failure> {
    let group = format!("{AGING_PREFIX}group-{number}");
    let lost = MEMBERSHIP_LOST.map(|error| error.code());
    let mut member = Member {
        group: group.clone(),
        id: String::new(),
        epoch: JOIN_EPOCH,
        is_classic: number.is_multiple_of(2),
        falls_silent: number % 4 >= 2,
        committed_offset: None,
    };

    client.call(&format!("join {group}"), |connection| {
        if member.is_classic {
            member.join_classic_group(connection, topic)
        } else {
            member.join_consumer_group(connection, topic)
        }
    })?;

    let request = requests::offset_commit(&group, topic, [(0, number.cast_signed())])
        .with_generation_id_or_member_epoch(member.epoch)
        .with_member_id(text(&member.id));
    member.committed_offset =
        client.call_unless(&format!("commit in {group}"), &lost, |connection| {
            let response = connection.call(9, &request, CALL_TIMEOUT)?;
            let partition = first_entry(first_entry(response.topics)?.partitions)?;
            Ok((connection.observe(partition.error_code), number))
        })?;

    if !member.falls_silent {
        client.call_unless(&format!("leave {group}"), &lost, |connection| {
            member.leave_group(connection)
        })?;
    }
    Ok(member)
}

impl Member {
    fn join_classic_group(&mut self, connection: &mut Connection, topic: &str) -> Answer<()> {
        let mut joined = join_group(
            connection,
            &self.group,
            &self.id,
            topic,
            SESSION_TIMEOUT,
            CALL_TIMEOUT,
        )?;
        if joined.error == error_code::MEMBER_ID_REQUIRED {
            self.id = joined.member;
            joined = join_group(
                connection,
                &self.group,
                &self.id,
                topic,
                SESSION_TIMEOUT,
                CALL_TIMEOUT,
            )?;
        }
        if joined.error == error_code::UNKNOWN_MEMBER_ID {
            self.id.clear();
        }
        if joined.error != error_code::NONE {
            return Ok((joined.error, ()));
        }

        self.epoch = joined.generation;
        let assignments = [(self.id.clone(), encode_assignment(topic, &[0]))];
        let synced = sync_group(
            connection,
            &self.group,
            (self.epoch, &self.id),
            &assignments,
            CALL_TIMEOUT,
        )?;
        Ok(split_error_code(synced.map(drop)))
    }

    fn join_consumer_group(&mut self, connection: &mut Connection, topic: &str) -> Answer<()> {
        self.id = format!("{}-member", self.group);
        let request = self
            .heartbeat_request(JOIN_EPOCH)
            .with_rebalance_timeout_ms(millis(SESSION_TIMEOUT))
            .with_subscribed_topic_names(Some(vec![topic_name(topic)]))
            .with_topic_partitions(Some(Vec::new()));

        let response = connection.call(1, &request, CALL_TIMEOUT)?;
        self.epoch = response.member_epoch;
        Ok((connection.observe(response.error_code), ()))
    }

    fn leave_group(&self, connection: &mut Connection) -> Answer<()> {
        if self.is_classic {
            return Ok((
                leave_group(connection, &self.group, &self.id, CALL_TIMEOUT)?,
                (),
            ));
        }
        let response = connection.call(1, &self.heartbeat_request(LEAVE_EPOCH), CALL_TIMEOUT)?;
        Ok((connection.observe(response.error_code), ()))
    }

    fn heartbeat_request(&self, epoch: i32) -> ConsumerGroupHeartbeatRequest {
        ConsumerGroupHeartbeatRequest::default()
            .with_group_id(GroupId(text(&self.group)))
            .with_member_id(text(&self.id))
            .with_member_epoch(epoch)
    }
}

fn check_offset(client: &mut Client, topic: &str, member: &Member) -> Result<(), Failure> {
    let Some(expected) = member.committed_offset else {
        return Ok(());
    };

    let group = &member.group;
    let found = client.call(&format!("fetch the offset of {group}"), |connection| {
        committed_offsets(connection, group, topic, &[0], CALL_TIMEOUT).map(split_error_code)
    })?;
    if found != [(0, Some(expected))] {
        return Err(Failure::WrongData(format!(
            "{group} has committed offset {expected}, but has {found:?}"
        )));
    }
    Ok(())
}

/// Waits until the group is empty, so until a silent member has expired. Returns false if the group is already gone.
fn delete_group(operator: &mut Client, group: &str) -> Result<bool, Failure> {
    let request = DeleteGroupsRequest::default().with_groups_names(vec![GroupId(text(group))]);
    let deleted = operator.call_unless(
        &format!("delete {group}"),
        &[error_code::GROUP_ID_NOT_FOUND],
        |connection| {
            let response = connection.call(1, &request, CALL_TIMEOUT)?;
            Ok((first_entry(response.results)?.error_code, ()))
        },
    )?;
    Ok(deleted.is_some())
}
