//! Producers and consumers on a given clock, which are sampled as a coordinator or the dashboard would.

use chronik_analysis::lag::{History, LogBounds, PartitionSample, Sample, Status, Verdict, assess};

const TICK_MS: u64 = 100;

/// One partition with its producer and its consumer.
#[derive(Clone)]
pub(crate) struct Flow {
    /// Records per second, by the time in seconds.
    pub(crate) inflow: fn(u64) -> f64,
    /// Records per second that the consumer can process.
    pub(crate) capacity: f64,
    pub(crate) commit_period_ms: u64,
    pub(crate) has_leader: bool,
    /// The log keeps this many records, and is trimmed every 30 seconds.
    pub(crate) retention: u64,
    pub(crate) sample: PartitionSample<'static>,
    pub(crate) last_stable: Option<u64>,
    pub(crate) start: u64,
    pub(crate) end: f64,
    pub(crate) position: f64,
}

pub(crate) struct World {
    pub(crate) flows: Vec<Flow>,
    /// The part of a sample that is about the group, with the clock.
    pub(crate) group: Sample<'static>,
    pub(crate) poll_ms: u64,
    pub(crate) history: History,
    next_poll_ms: u64,
    random: u64,
}

impl World {
    /// Two members that keep up with two partitions each, and commit every five seconds.
    pub(crate) fn new(seed: u64) -> World {
        let flows = (0..4).map(|partition| Flow {
            inflow: |_| 100.0,
            capacity: 1000.0,
            commit_period_ms: 5000,
            has_leader: true,
            retention: u64::MAX,
            sample: PartitionSample {
                topic: "orders",
                partition,
                member: Some(partition as usize / 2),
                committed: Some(0),
                only_markers: Some(false),
                ..PartitionSample::default()
            },
            last_stable: None,
            start: 0,
            end: 0.0,
            position: 0.0,
        });

        World {
            flows: flows.collect(),
            group: Sample {
                uses_membership: true,
                members: vec!["alice", "bob"],
                ..Sample::default()
            },
            poll_ms: 2000,
            history: History::default(),
            next_poll_ms: seed * 7300,
            random: seed,
        }
    }

    pub(crate) fn set_all(&mut self, change: impl Fn(&mut Flow)) {
        self.flows.iter_mut().for_each(change);
    }

    pub(crate) fn remove_members(&mut self) {
        self.group.members.clear();
        self.set_all(|flow| flow.sample.member = None);
    }

    /// Lets time pass, and returns the verdict of every poll.
    pub(crate) fn run(&mut self, seconds: u64) -> Vec<Verdict> {
        let mut verdicts = Vec::new();
        for _ in 0..seconds * 1000 / TICK_MS {
            self.group.at_ms += TICK_MS;
            for flow in &mut self.flows {
                flow.advance(self.group.at_ms);
            }

            if self.group.at_ms >= self.next_poll_ms {
                self.random = self
                    .random
                    .wrapping_mul(6_364_136_223_846_793_005)
                    .wrapping_add(1);
                let jitter_ms = (self.random >> 33) % (self.poll_ms / 5);
                self.next_poll_ms = self.group.at_ms + self.poll_ms + jitter_ms;
                verdicts.push(self.poll());
            }
        }
        verdicts
    }

    pub(crate) fn poll(&mut self) -> Verdict {
        self.group.partitions = self.flows.iter().map(Flow::observe).collect();
        self.history.record(&self.group);
        assess(&self.history, &self.group)
    }

    pub(crate) fn verdict_after(&mut self, seconds: u64) -> Verdict {
        self.run(seconds);
        self.poll()
    }

    #[track_caller]
    pub(crate) fn assert_no_alarm(&mut self, seconds: u64, case: &str) {
        for verdict in self.run(seconds) {
            assert!(verdict.status >= Status::Watching, "{case}: {verdict:?}");
        }
    }
}

impl Flow {
    fn advance(&mut self, now_ms: u64) {
        let seconds = TICK_MS as f64 / 1000.0;
        self.end += (self.inflow)(now_ms / 1000) * seconds;
        let end = self.end.floor();
        let readable = self
            .last_stable
            .map_or(end, |offset| end.min(offset as f64));
        self.position = (self.position + self.capacity * seconds).min(readable);

        // Members do not commit at the same moment.
        let phase_ms = self.sample.member.unwrap_or(0) as u64 * 2300;
        if self.capacity > 0.0 && (now_ms + phase_ms).is_multiple_of(self.commit_period_ms) {
            self.sample.committed = Some(self.position as u64);
        }
        if now_ms.is_multiple_of(30_000) {
            self.start = self
                .start
                .max((self.end as u64).saturating_sub(self.retention));
        }
    }

    fn observe(&self) -> PartitionSample<'static> {
        let mut sample = self.sample;
        if self.has_leader {
            sample.log = Some(LogBounds {
                start: self.start,
                end: self.end as u64,
                last_stable: self.last_stable.map(|offset| offset.min(self.end as u64)),
            });
        }
        sample
    }
}
