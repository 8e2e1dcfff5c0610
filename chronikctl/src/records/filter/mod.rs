//! Selects records with a jq expression.
//!
//! The expression runs in a child process with limits on memory and time. Even a harmless one can exhaust the memory on a
//! hostile record, since `.value.price * .value.count` repeats a string, and no process survives that or a stack overflow.
//! The child reads one JSON document per line and responds to each with one line.

mod worker;

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Write};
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
}

pub(crate) struct JqFilter {
    child: Child,
    requests: ChildStdin,
    responses: BufReader<ChildStdout>,
}

impl JqFilter {
    pub(crate) fn start(expression: &str) -> Result<JqFilter, Failure> {
        let mut child = spawn_worker(expression).map_err(|error| {
            let message = format!("cannot start a process for the jq expression: {error}");
            Failure::new(Code::Internal, message)
        })?;
        let mut filter = JqFilter {
            requests: child.stdin.take().expect("it is piped"),
            responses: BufReader::new(child.stdout.take().expect("it is piped")),
            child,
        };

        let problem = match filter.read_response() {
            Ok(Judgement::Error(problem)) => problem,
            Ok(_) => return Ok(filter),
            Err(_) => "it is too complex".to_owned(),
        };
        Err(Failure::usage(format!("invalid jq expression: {problem}"))
            .hint(r#"write a condition such as '.value.total > 100 and .headers.source == "web"'"#))
    }

    /// Fails if the expression exceeds its limits. The filter cannot be used after that.
    pub(crate) fn judge(
        &mut self,
        partition: i32,
        record: &RawRecord<'_>,
        decoded: &Decoded<'_>,
    ) -> Result<Judgement, Failure> {
        let line = format_document(partition, record, decoded);
        if self.requests.write_all(line.as_bytes()).is_ok()
            && let Ok(judgement) = self.read_response()
        {
            return Ok(judgement);
        }

        let status = self.child.wait().ok();
        let excess = if status.and_then(|status| status.code()) == Some(EXIT_TIMEOUT) {
            format!("ran for more than {MAX_SECONDS} s")
        } else {
            "recursed too deeply or needed more than 1 GiB".to_owned()
        };
        let offset = record.offset;
        Err(Failure::usage(format!(
            "the jq expression {excess} at partition {partition}, offset {offset}"
        ))
        .hint(format!(
            "simplify it, or begin it with '.offset != {offset} and'"
        )))
    }

    fn read_response(&mut self) -> io::Result<Judgement> {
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
/// `.value.total < 100` would select every record that cannot be read.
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
