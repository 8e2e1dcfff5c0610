//! A finding: what is wrong, the evidence for it, and what to do next.

use chronik_admin::v1::Reason;
use chronik_admin::{FindingCode, Severity};
use schemars::JsonSchema;
use serde::Serialize;

use super::MAX_EXAMPLES;
use crate::output::Tone;

/// One problem of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub(crate) struct Finding {
    // The name of a `FindingCode`, or of one that only a newer node knows. Decisions use `kind`.
    pub(crate) code: String,
    /// The cause, as a sentence.
    pub(crate) message: String,
    /// The evidence, one sentence per item.
    pub(crate) evidence: Vec<String>,
    /// What to do that no command does; may be empty.
    pub(crate) advice: String,
    /// The next command to run; may be empty.
    pub(crate) next: String,
    /// The symptoms that this cause explains; they are not findings of their own.
    pub(crate) consequences: Vec<Consequence>,
    #[serde(skip)]
    pub(crate) subject: Subject,
    /// How many nodes, topics or partitions are affected, and the first few of them, as `health` lists them.
    #[serde(skip)]
    count: u64,
    #[serde(skip)]
    examples: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub(crate) struct Consequence {
    pub(crate) code: String,
    pub(crate) message: String,
}

/// What a finding is about. If it is about many things of a kind, this is the first of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Subject {
    Cluster,
    Node(u64),
    Topic(String),
    /// `TOPIC/PARTITION`, or `meta`.
    Partition(String),
    /// A consumer group.
    Group(String),
    /// A transactional id.
    Transaction(String),
}

impl Finding {
    /// Creates a finding with the advice of its code.
    pub(crate) fn new(code: FindingCode, message: impl Into<String>) -> Finding {
        Finding::reported(code.name(), message).advise(code.advice())
    }

    /// Creates a finding that a node has reported, whose code this version may not know.
    pub(crate) fn reported(code: &str, message: impl Into<String>) -> Finding {
        Finding {
            code: code.to_owned(),
            message: message.into(),
            evidence: Vec::new(),
            advice: String::new(),
            next: String::new(),
            consequences: Vec::new(),
            subject: Subject::Cluster,
            count: 0,
            examples: Vec::new(),
        }
    }

    pub(crate) fn kind(&self) -> FindingCode {
        FindingCode::from_name(&self.code)
    }

    pub(crate) fn severity(&self) -> Severity {
        self.kind().severity()
    }

    pub(crate) fn about(mut self, subject: Subject) -> Finding {
        self.subject = subject;
        self
    }

    /// Whether the finding or one of its consequences has this code.
    pub(super) fn mentions(&self, code: &str) -> bool {
        self.code == code || self.consequences.iter().any(|symptom| symptom.code == code)
    }

    pub(super) fn affecting(
        mut self,
        items: impl ExactSizeIterator<Item = impl ToString>,
    ) -> Finding {
        self.count = items.len() as u64;
        self.examples = items
            .take(MAX_EXAMPLES)
            .map(|item| item.to_string())
            .collect();
        self
    }

    pub(crate) fn with(mut self, evidence: impl IntoIterator<Item = String>) -> Finding {
        self.evidence.extend(evidence);
        self
    }

    pub(crate) fn next(mut self, command: impl Into<String>) -> Finding {
        self.next = command.into();
        self
    }

    pub(crate) fn advise(mut self, advice: impl Into<String>) -> Finding {
        self.advice = advice.into();
        self
    }

    /// Returns the advice and then the command, each on its own line so that the command can be copied.
    pub(crate) fn remedy_lines(&self, indent: &str) -> Vec<(Tone, String)> {
        let lines = [("->  ", &self.advice), ("$ ", &self.next)].into_iter();
        let lines = lines.filter(|(_, text)| !text.is_empty());
        let lines = lines.map(|(mark, text)| (Tone::Dim, format!("{indent}{mark}{text}")));
        lines.collect()
    }
}

impl From<&Reason> for Finding {
    /// A node's hint is either a command or advice.
    fn from(reason: &Reason) -> Finding {
        let finding = Finding::reported(&reason.code, &reason.message);
        if reason.hint.starts_with("chronikctl ") {
            finding.next(&reason.hint)
        } else {
            finding.advise(&reason.hint)
        }
    }
}

impl From<&Finding> for Reason {
    fn from(finding: &Finding) -> Reason {
        let hint = if finding.next.is_empty() {
            &finding.advice
        } else {
            &finding.next
        };
        Reason {
            code: finding.code.clone(),
            count: finding.count,
            message: finding.message.clone(),
            hint: hint.clone(),
            items: finding.examples.clone(),
        }
    }
}

impl From<Finding> for Consequence {
    fn from(symptom: Finding) -> Consequence {
        Consequence {
            code: symptom.code,
            message: symptom.message,
        }
    }
}
