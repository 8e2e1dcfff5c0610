//! `verify`: reads a whole topic and checks every record written by this tool against its own header.

use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

use crate::cli::VerifyArguments;
use crate::client::ClientSettings;
use crate::commands::run::tool_client;
use crate::error::BenchError;
use crate::exit::Exit;
use crate::load::{self, AccountEvent, Outcome, ReadBack, RunAccounts};
use crate::output;
use crate::signals::Signals;
use crate::topic::{Cluster, Offsets, TopicLayout};

const PIECES_MAX: usize = 256;

/// What to read, and whose records.
pub(crate) struct Reading<'a> {
    pub(crate) bootstrap: &'a str,
    pub(crate) client: &'a ClientSettings,
    pub(crate) topics: &'a [String],
    /// Restricts the check to the records of one run; otherwise all runs are checked.
    pub(crate) run: Option<u64>,
    /// Maximum time without a record before giving up.
    pub(crate) max_wait: Duration,
    pub(crate) signals: &'a Signals,
}

pub(crate) fn run(arguments: &VerifyArguments, signals: &Signals) -> Result<Exit, BenchError> {
    let client = tool_client(&arguments.bootstrap_servers, &arguments.properties)?;
    let reading = Reading {
        bootstrap: &arguments.bootstrap_servers,
        client: &client,
        topics: std::slice::from_ref(&arguments.topic),
        run: None,
        max_wait: arguments.max_wait,
        signals,
    };
    let (outcome, mut accounts) = reading.accounts()?;
    output::line(&format!(
        "{}: {} records read, {} of them not of this tool",
        arguments.topic, outcome.records, accounts.foreign
    ));
    let unverified = tell_rest(&outcome, &mut accounts, signals);
    Ok(print(&accounts).worst(unverified))
}

/// Reports records that were not read as unverified, neither intact nor lost.
fn tell_rest(outcome: &Outcome, accounts: &mut RunAccounts, signals: &Signals) -> Exit {
    let (Some(problem), Some(unread)) = (&outcome.problem, outcome.unread) else {
        return Exit::Pass;
    };
    let missing = accounts.were_cut_short(unread);
    output::line(&format!(
        "  not verified: up to {unread} records were not read ({problem}); {missing} that seem to be missing may be among them"
    ));
    match signals.is_interrupted() {
        true => Exit::Interrupted,
        false => Exit::Inconclusive,
    }
}

impl Reading<'_> {
    /// Reads everything, and accounts for each run.
    pub(crate) fn accounts(&self) -> Result<(Outcome, RunAccounts), BenchError> {
        let cluster = Cluster::connect(self.bootstrap, self.client)?;
        let (asked, names) = (cluster.clone(), self.topics.to_vec());
        let (topics, from, to) = self.signals.unless_over(move || {
            let topics = names.iter().map(|topic| asked.existing_topic(topic));
            let topics: Vec<TopicLayout> = topics.collect::<Result<_, _>>()?;
            let from = asked.start_offsets(&topics)?;
            let to = asked.end_offsets(&topics)?;
            Ok((topics, from, to))
        })?;
        let (pieces, taken) = sync_channel::<AccountEvent>(PIECES_MAX);
        thread::scope(|scope| {
            let keeper = scope.spawn(move || RunAccounts::keep(&taken));
            let mut outcome = self.read(&topics, &from, &to, &pieces);
            if outcome.as_ref().is_ok_and(|read| read.problem.is_none()) {
                // A producer may still be writing: records adjacent to the last ones read may have reached other
                // partitions later.
                let ask = {
                    let topics = topics.clone();
                    move || cluster.end_offsets(&topics)
                };
                let _ = pieces.send(AccountEvent::LaterRecords);
                let rest = self.signals.unless_over(ask);
                let rest = rest.and_then(|ends| self.read(&topics, &to, &ends, &pieces));
                outcome = outcome.and_then(|read| Ok(read.and(rest?)));
            }
            drop(pieces);
            let accounts = keeper.join().expect("the account does not panic");
            Ok((outcome?, accounts))
        })
    }

    fn read(
        &self,
        topics: &[TopicLayout],
        from: &Offsets,
        to: &Offsets,
        pieces: &SyncSender<AccountEvent>,
    ) -> Result<Outcome, BenchError> {
        let read_back = ReadBack {
            client: self.client,
            from,
            to,
            run: self.run,
            places: &load::places(topics),
            max_wait: self.max_wait,
            signals: self.signals,
        };
        read_back.run(pieces)
    }
}

fn print(accounts: &RunAccounts) -> Exit {
    let mut exit = Exit::Pass;
    for (run, ledger) in &accounts.runs {
        output::line(&format!(
            "  run {run:016x}: {} records, {} duplicated, {} reordered, {} missing in between",
            ledger.read, ledger.duplicated.count, ledger.reordered.count, ledger.lost.count
        ));
        if !ledger.is_clean() {
            exit = Exit::Integrity;
        }
        for tally in [&ledger.lost, &ledger.duplicated, &ledger.reordered] {
            for example in &tally.examples {
                output::line(&format!("    {example}"));
            }
        }
    }
    if accounts.corrupt.count > 0 {
        exit = Exit::Integrity;
        output::line(&format!("  {} corrupt", accounts.corrupt.count));
        for example in &accounts.corrupt.examples {
            output::line(&format!("    {example}"));
        }
    }
    exit
}
