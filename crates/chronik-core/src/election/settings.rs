//! The timeouts and limits of the election policy.

use std::time::Duration;

use crate::ids::NodeId;

/// The settings of a [`Scheduler`](super::Scheduler).
#[derive(Clone, Debug)]
pub struct Settings {
    pub node: NodeId,
    /// A process that stalled for this long may have been deposed as leader.
    pub max_stall: Duration,
    /// A disk with this write latency is slow.
    pub disk_timeout: Duration,
    /// Delay between the campaigns of two surviving nodes, so that the first has time to win.
    pub rank_delay: Duration,
    /// Delay before a failed campaign is retried: survivors do not detect a failure in the same millisecond, and those
    /// that have not yet detected it silently ignore the request.
    pub retry_delay: Duration,
    /// Timeout for requested votes, since campaigning again starts another term. It doubles with each retry, because
    /// every vote waits for an fsync.
    pub vote_timeout: Duration,
    /// How often a timeout doubles if a backlog of elections has already stretched it.
    pub max_vote_timeout_doublings: u32,
    /// Time that the target of a leadership transfer gets before the transfer is considered failed.
    pub transfer_timeout: Duration,
    /// A starting node first waits this long for a leader's heartbeat; they are sent twice a second.
    pub startup_delay: Duration,
    /// Time allowed for an election that another node started.
    pub other_election_timeout: Duration,
    /// The longest time that retries alone, or a backlog of slow elections alone, can stretch these timeouts to.
    pub max_vote_timeout: Duration,
    /// Maximum campaigns per timer event, so that the failure of a node that led many groups does not stall everything
    /// else.
    pub max_campaigns: usize,
    /// Maximum groups that one event visits for one purpose: a few milliseconds of work.
    pub max_visits: usize,
    /// Maximum elections in flight. Groups for which clients wait may exceed it by as many again.
    pub max_elections: usize,
    /// Time until a node that came back counts as stable: it may be about to fail again.
    pub stable_after: Duration,
    /// How long a leader may be incomplete before it hands off. A restore or a new topic config makes all replicas
    /// incomplete at once, and the others need this time to notice and to report that.
    pub max_incomplete: Duration,
    /// How long an operator's choice of a leader lasts.
    pub pin_duration: Duration,
    /// Maximum time that clients asking for the leader wait for an election to finish. Most finish sooner: a dead
    /// process is detected after 0.1 s.
    pub failover_wait: Duration,
    /// The same while it is unclear whether a node has failed: by then a broken connection has been re-established, or
    /// the node is suspected.
    pub reconnect_wait: Duration,
    /// A report of unwritable or slow storage is repeated while it is true. Without a repetition the hand-off ends after this
    /// long, so that one slow fsync does not move every leader.
    pub unwritable_for: Duration,
    /// Maximum leadership transfers in flight, beyond which only those of single groups are started.
    pub max_transfers: usize,
    /// Maximum number of entries that a transfer target may lack: writes wait until it has them.
    pub max_transfer_lag: u64,
}

impl Settings {
    /// The values used in production.
    pub fn new(node: NodeId, max_stall: Duration) -> Settings {
        Settings {
            node,
            max_stall,
            disk_timeout: max_stall,
            rank_delay: Duration::from_millis(400),
            retry_delay: Duration::from_millis(50),
            vote_timeout: Duration::from_millis(500),
            max_vote_timeout_doublings: 2,
            transfer_timeout: Duration::from_secs(2),
            startup_delay: Duration::from_millis(600),
            other_election_timeout: Duration::from_millis(500),
            max_vote_timeout: Duration::from_secs(8),
            max_campaigns: 200,
            max_visits: 1024,
            max_elections: 512,
            stable_after: Duration::from_secs(10),
            max_incomplete: Duration::from_secs(10),
            pin_duration: Duration::from_secs(600),
            failover_wait: Duration::from_millis(600),
            reconnect_wait: Duration::from_millis(250),
            unwritable_for: Duration::from_secs(1),
            max_transfers: 256,
            max_transfer_lag: 64,
        }
    }
}
