//! Selects records with a jq expression.
//!
//! The expression runs in a child process with limits on memory and time. Even a harmless one can exhaust the memory on a
//! hostile record, since `.value.price * .value.count` repeats a string, and no process survives that or a stack overflow.
//! The child reads one JSON document per line. An empty line asks for the judgements of the documents so far, which the
//! child returns in one line. It writes nothing in between, so the parent can keep writing without a deadlock.

mod comparison;
mod worker;

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use chronik_admin::Code;
use serde::{Deserialize, Serialize};

use super::codec::json::{compact, quote};
use super::decoded::{Content, Datum, Decoded, RawRecord, readable};
use crate::clock;
use crate::exit::Failure;

pub(crate) use worker::run_filter_if_requested;

/// The first argument of the child. The second is the expression.
const WORKER_FLAG: &str = "--evaluate-where";
const MAX_SECONDS: u32 = 10;
const MAX_MEMORY_BYTES: u64 = 1 << 30;
const EXIT_TIMEOUT: i32 = 3;

/// What an expression says about a record. The child's first line says in the same way whether it has compiled.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Judgement {
    Yes,
    No,
    Error(String),
    /// The expression has exceeded this limit on the record.
    Exceeded(String),
}

pub(crate) struct JqFilter {
    expression: String,
    child: Child,
    requests: BufWriter<ChildStdin>,
    responses: BufReader<ChildStdout>,
}

impl JqFilter {
    pub(crate) fn start(expression: &str) -> Result<JqFilter, Failure> {
        let mut child = spawn_worker(expression).map_err(|error| {
            let message = format!("cannot start a process for the jq expression: {error}");
            Failure::new(Code::Internal, message)
        })?;
        let mut filter = JqFilter {
            expression: expression.to_owned(),
            requests: BufWriter::new(child.stdin.take().expect("it is piped")),
            responses: BufReader::new(child.stdout.take().expect("it is piped")),
            child,
        };

        let problem = match filter.read_response().as_deref() {
            Ok([Judgement::Error(problem)]) => problem.clone(),
            Ok(_) => return Ok(filter),
            Err(_) => "it is too complex".to_owned(),
        };
        Err(Failure::usage(format!("invalid jq expression: {problem}"))
            .hint(r#"write a condition such as '.value.total > 100 and .headers.source == "web"'"#))
    }

    /// Passes a record to the child, which judges it while the caller prepares the next one.
    pub(crate) fn submit(&mut self, partition: i32, record: &RawRecord<'_>, decoded: &Decoded<'_>) {
        let line = format_document(partition, record, decoded);
        // If the child has died, the request for its judgements fails too.
        _ = self.requests.write_all(line.as_bytes());
    }

    /// Returns the judgements of the submitted records, in order. If the expression has exceeded a limit on any of the
    /// records, all judgements are lost with the child, and [`JqFilter::judge`] has to find that record.
    pub(crate) fn collect(&mut self) -> Result<Vec<Judgement>, Failure> {
        if let Ok(judgements) = self.request_judgements() {
            return Ok(judgements);
        }

        *self = JqFilter::start(&self.expression)?;
        Ok(Vec::new())
    }

    /// Judges one record. Fails only if a child that has died cannot be replaced.
    pub(crate) fn judge(
        &mut self,
        partition: i32,
        record: &RawRecord<'_>,
        decoded: &Decoded<'_>,
    ) -> Result<Judgement, Failure> {
        self.submit(partition, record, decoded);
        if let Ok(mut judgements) = self.request_judgements()
            && let Some(judgement) = judgements.pop()
        {
            return Ok(judgement);
        }

        let status = self.child.wait().ok();
        let excess = if status.and_then(|status| status.code()) == Some(EXIT_TIMEOUT) {
            format!("the expression ran for more than {MAX_SECONDS} s")
        } else {
            "the expression recursed too deeply or needed more than 1 GiB".to_owned()
        };
        *self = JqFilter::start(&self.expression)?;
        Ok(Judgement::Exceeded(excess))
    }

    fn request_judgements(&mut self) -> io::Result<Vec<Judgement>> {
        self.requests.write_all(b"\n")?;
        self.requests.flush()?;
        self.read_response()
    }

    fn read_response(&mut self) -> io::Result<Vec<Judgement>> {
        let mut line = String::new();
        self.responses.read_line(&mut line)?;
        Ok(serde_json::from_str(&line)?)
    }
}

impl Drop for JqFilter {
    fn drop(&mut self) {
        _ = self.child.kill();
        _ = self.child.wait();
    }
}

/// Ctrl-C does not reach the child's process group. The child ends when its input does.
fn spawn_worker(expression: &str) -> io::Result<Child> {
    Command::new(std::env::current_exe()?)
        .args([WORKER_FLAG, expression])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .process_group(0)
        .spawn()
}

/// The input of an expression. Of several headers with one name, the last counts, as in Kafka's clients.
fn format_document(partition: i32, record: &RawRecord<'_>, decoded: &Decoded<'_>) -> String {
    let mut headers = BTreeMap::new();
    for &(name, value) in &record.headers {
        headers.insert(readable(name), value.map(readable));
    }
    let headers = serde_json::to_string(&headers).expect("strings serialize to JSON");

    let offset = record.offset;
    let timestamp_ms = record.timestamp_ms;
    let timestamp = clock::rfc3339(timestamp_ms.max(0).unsigned_abs());
    let key = format_datum(decoded.key.as_ref());
    let value = format_datum(decoded.value.as_ref());
    let error = serde_json::Value::from(decoded.problem());
    format!(
        "{{\"partition\":{partition},\"offset\":{offset},\"timestamp\":\"{timestamp}\",\"timestamp_ms\":{timestamp_ms},\
         \"key\":{key},\"value\":{value},\"headers\":{headers},\"error\":{error}}}\n"
    )
}

/// What is not JSON becomes a string, so that asking for one of its fields is an error. If it were null or an object,
/// a record that cannot be read would pass for one that does not match.
fn format_datum(datum: Option<&Datum<'_>>) -> String {
    let Some(datum) = datum else {
        return "null".to_owned();
    };

    let has_bracket = matches!(datum.bytes.trim_ascii_start().first(), Some(b'{' | b'['));
    match &datum.content {
        Content::Json { json, .. } => json.clone(),
        Content::Raw if has_bracket => {
            compact(datum.bytes).unwrap_or_else(|_| quote(&datum.text()))
        }
        _ => quote(&datum.text()),
    }
}
