//! What happened, as a hash of every step and, if wanted, as text.

use std::fmt::Write as _;

/// The trace of one run.
#[derive(Debug, Default)]
pub(crate) struct Trace {
    hash: u64,
    text: Option<String>,
    /// Only the human-readable lines shown in a script.
    output: Option<String>,
}

impl Trace {
    /// Keeps every step as a line of text.
    pub(crate) fn verbatim() -> Trace {
        Trace {
            text: Some(String::new()),
            ..Trace::default()
        }
    }

    /// Keeps the lines passed to [`Trace::output`].
    pub(crate) fn with_output() -> Trace {
        Trace {
            output: Some(String::new()),
            ..Trace::default()
        }
    }

    pub(crate) fn hash(&self) -> u64 {
        self.hash
    }

    pub(crate) fn text(&self) -> &str {
        self.text.as_deref().unwrap_or_default()
    }

    /// One step: what it was and the numbers that describe it.
    pub(crate) fn step(&mut self, what: &'static str, numbers: [u64; 4]) {
        let mut hash = self.hash ^ what.len() as u64;
        for number in numbers {
            hash = (hash ^ number).wrapping_mul(0x0000_0100_0000_01b3);
            hash ^= hash >> 29;
        }
        self.hash = hash.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        if let Some(text) = &mut self.text {
            let [a, b, c, d] = numbers;
            writeln!(text, "{what} {a} {b} {c} {d}").expect("writing to a string cannot fail");
        }
    }

    /// Records a line of script output.
    pub(crate) fn output(&mut self, line: impl FnOnce() -> String) {
        if let Some(output) = &mut self.output {
            writeln!(output, "  {}", line()).expect("writing to a string cannot fail");
        }
    }

    pub(crate) fn take_output(&mut self) -> String {
        self.output.as_mut().map(std::mem::take).unwrap_or_default()
    }
}
