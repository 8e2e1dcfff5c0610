//! `verify`: reads a whole topic and checks every record written by this tool against its own header.

use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

use crate::cli::VerifyArguments;
use crate::client::ClientSettings;
use crate::error::BenchError;
use crate::exit::Exit;
use crate::load::{self, Outcome, ReadBack, RunVerifications, VerifierEvent};
use crate::output;
use crate::signals::Signals;
use crate::topic::{Cluster, Offsets, TopicLayout};

const EVENTS_MAX: usize = 256;

/// What to read.
pub(crate) struct TopicVerification<'a> {
    pub(crate) bootstrap: &'a str,
    pub(crate) client: &'a ClientSettings,
    pub(crate) topics: &'a [String],
    /// Maximum time without a record before giving up.
    pub(crate) max_wait: Duration,
    pub(crate) signals: &'a Signals,
}

pub(crate) fn run(arguments: &VerifyArguments, signals: &Signals) -> Result<Exit, BenchError> {
    let client = arguments.cluster.connect()?;
    let reading = TopicVerification {
        bootstrap: client.bootstrap(),
        client: &client,
        topics: std::slice::from_ref(&arguments.topic),
        max_wait: arguments.max_wait,
        signals,
    };
    let (outcome, mut verifications) = reading.run()?;
    output::line(&format!(
        "{}: {} records read, {} of them not written by chronik-bench",
        arguments.topic, outcome.records, verifications.foreign
    ));
    let unverified = report_unread(&outcome, &mut verifications, signals);
    Ok(print(&verifications).worst(unverified))
}

/// Reports records that were not read as unverified, neither intact nor lost.
fn report_unread(
    outcome: &Outcome,
    verifications: &mut RunVerifications,
    signals: &Signals,
) -> Exit {
    let (Some(problem), Some(unread)) = (&outcome.problem, outcome.unread) else {
        return Exit::Pass;
    };

    let missing = verifications.were_cut_short(unread);
    output::line(&format!(
        "  not verified: up to {unread} records were not read ({problem}); {missing} that seem to be missing may be among them"
    ));
    if signals.is_interrupted() {
        Exit::Interrupted
    } else {
        Exit::Inconclusive
    }
}

impl TopicVerification<'_> {
    /// Reads everything, and accounts for each run.
    pub(crate) fn run(&self) -> Result<(Outcome, RunVerifications), BenchError> {
        let bootstrap = self.bootstrap.to_owned();
        let settings = self.client.clone();
        let names = self.topics.to_vec();
        let (cluster, topics, from, to) = self.signals.run_interruptible(move || {
            let client = Cluster::connect(&bootstrap, &settings)?;
            let topics = names.iter().map(|topic| client.existing_topic(topic));
            let topics: Vec<TopicLayout> = topics.collect::<Result<_, _>>()?;
            let from = client.start_offsets(&topics)?;
            let to = client.end_offsets(&topics)?;
            Ok((client, topics, from, to))
        })?;

        let (events, receiver) = sync_channel::<VerifierEvent>(EVENTS_MAX);
        thread::scope(|scope| {
            let verifier_thread = scope.spawn(move || RunVerifications::verify_events(&receiver));
            let mut outcome = self.read(&topics, &from, &to, &events);
            if outcome.as_ref().is_ok_and(|read| read.problem.is_none()) {
                // A producer may still be writing: records adjacent to the last ones read may have reached other
                // partitions later.
                let list_offsets = {
                    let topics = topics.clone();
                    move || cluster.end_offsets(&topics)
                };
                let _ = events.send(VerifierEvent::LaterRecords);
                let rest = self.signals.run_interruptible(list_offsets);
                let rest = rest.and_then(|ends| self.read(&topics, &to, &ends, &events));
                outcome = outcome.and_then(|read| Ok(read.and(rest?)));
            }

            drop(events);
            let verifications = verifier_thread.join().expect("the verifier does not panic");
            Ok((outcome?, verifications))
        })
    }

    fn read(
        &self,
        topics: &[TopicLayout],
        from: &Offsets,
        to: &Offsets,
        events: &SyncSender<VerifierEvent>,
    ) -> Result<Outcome, BenchError> {
        let read_back = ReadBack {
            client: self.client,
            from,
            to,
            run: None,
            partition_indexes: &load::partition_indexes(topics),
            max_wait: self.max_wait,
            signals: self.signals,
        };
        read_back.run(events)
    }
}

fn print(verifications: &RunVerifications) -> Exit {
    let mut exit = Exit::Pass;
    for (run, report) in &verifications.runs {
        output::line(&format!(
            "  run {run:016x}: {} records, {} duplicated, {} reordered, {} missing in between",
            report.read, report.duplicated.count, report.reordered.count, report.lost.count
        ));
        if !report.is_clean() {
            exit = Exit::Integrity;
        }
        for tally in [&report.lost, &report.duplicated, &report.reordered] {
            for example in &tally.examples {
                output::line(&format!("    {example}"));
            }
        }
    }

    if verifications.corrupt.count > 0 {
        exit = Exit::Integrity;
        output::line(&format!("  {} corrupt", verifications.corrupt.count));
        for example in &verifications.corrupt.examples {
            output::line(&format!("    {example}"));
        }
    }

    exit
}
