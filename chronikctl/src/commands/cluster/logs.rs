//! `chronikctl cluster logs`: prints the logs of a local cluster's nodes, line by line.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::PathBuf;
use std::time::Duration;

use chronik_admin::Code;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::local::ClusterArgs;
use crate::exit::{Failure, Verdict};
use crate::output::{BrokenPipe, Format, print};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Only this node
    node: Option<usize>,
    /// Keep printing new lines as they are logged
    #[arg(short, long)]
    follow: bool,
    /// Number of most recent lines to show per node
    #[arg(
        short = 'n',
        long = "limit",
        value_name = "COUNT",
        default_value_t = 20
    )]
    count: usize,
    #[command(flatten)]
    target: ClusterArgs,
}

/// One node's log and the position read so far.
struct Log {
    node: usize,
    path: PathBuf,
    read_bytes: u64,
    /// An incomplete last line.
    rest: String,
}

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Only this many bytes at the end of a longer log are read.
const MAX_TAIL_BYTES: u64 = 4 << 20;

pub(super) async fn run(session: &Session, args: &Args) -> Result<Verdict, Failure> {
    let format = session.settings.printer.format;
    if matches!(format, Format::Json | Format::Yaml) {
        let message = "logs are a stream, which -o json and -o yaml cannot represent";
        return Err(Failure::usage(message).hint("-o jsonl"));
    }

    let cluster = args.target.cluster(session)?;
    let nodes = cluster.nodes.iter();
    let wanted = nodes.filter(|node| args.node.is_none_or(|wanted| wanted == node.node_id));
    let mut logs: Vec<Log> = wanted
        .map(|node| Log {
            node: node.node_id,
            path: node.log.clone(),
            read_bytes: 0,
            rest: String::new(),
        })
        .collect();

    if let (Some(node), true) = (args.node, logs.is_empty()) {
        let message = format!("cluster {} has no node {node}", cluster.name);
        let hint = args.target.command("up");
        return Err(Failure::new(Code::NotFound, message).hint(hint));
    }

    for log in &mut logs {
        log.skip_to_tail().map_err(|error| log.unreadable(&error))?;
        let lines = log.lines().map_err(|error| log.unreadable(&error))?;
        let newest = &lines[lines.len().saturating_sub(args.count)..];
        if show(format, log.node, newest).is_err() {
            return Ok(Verdict::Yes);
        }
    }

    if !args.follow {
        return Ok(Verdict::Yes);
    }

    loop {
        sleep(POLL_INTERVAL).await;
        for log in &mut logs {
            let lines = log.lines().map_err(|error| log.unreadable(&error))?;
            if show(format, log.node, &lines).is_err() {
                return Ok(Verdict::Yes);
            }
        }
    }
}

impl Log {
    fn skip_to_tail(&mut self) -> io::Result<()> {
        let len = File::open(&self.path)?.metadata()?.len();
        self.read_bytes = len.saturating_sub(MAX_TAIL_BYTES);
        Ok(())
    }

    /// Returns the lines completed since the last read. A log that became shorter was restarted, and is read from its
    /// beginning.
    fn lines(&mut self) -> io::Result<Vec<String>> {
        let mut file = File::open(&self.path)?;
        if file.metadata()?.len() < self.read_bytes {
            self.read_bytes = 0;
            self.rest.clear();
        }

        file.seek(SeekFrom::Start(self.read_bytes))?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        self.read_bytes += bytes.len() as u64;
        self.rest.push_str(&String::from_utf8_lossy(&bytes));

        let whole = self.rest.rfind('\n').map_or(0, |end| end + 1);
        let lines = self.rest[..whole].lines().map(str::to_owned).collect();
        self.rest.drain(..whole);
        Ok(lines)
    }

    fn unreadable(&self, error: &io::Error) -> Failure {
        let message = format!("cannot read {}: {error}", self.path.display());
        Failure::new(Code::NotFound, message).hint("chronikctl cluster up")
    }
}

fn show(format: Format, node: usize, lines: &[String]) -> Result<(), BrokenPipe> {
    let line = |line: &String| match format {
        Format::Jsonl => {
            let parsed: Value = serde_json::from_str(line).unwrap_or_else(|_| line.as_str().into());
            format!("{}\n", json!({ "node": node, "line": parsed }))
        }
        Format::Tsv => format!("{node}\t{line}\n"),
        _ => format!("node {node} | {line}\n"),
    };
    print(&lines.iter().map(line).collect::<String>())
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn each_complete_line_is_returned_once() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        let mut log = Log {
            node: 1,
            path: file.path().to_owned(),
            read_bytes: 0,
            rest: String::new(),
        };

        write!(file, "one\ntw").unwrap();
        assert_eq!(log.lines().unwrap(), ["one"]);
        assert_eq!(log.lines().unwrap(), Vec::<String>::new());
        writeln!(file, "o").unwrap();
        assert_eq!(log.lines().unwrap(), ["two"]);

        file.as_file().set_len(0).unwrap();
        file.seek(SeekFrom::Start(0)).unwrap();
        writeln!(file, "3").unwrap();
        assert_eq!(log.lines().unwrap(), ["3"]);
    }
}
