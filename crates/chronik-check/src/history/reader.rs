//! Reads a history from anything that buffers: a file, a decompressor, a slice.

use super::MAX_LINE_BYTES;
use super::event::Event;
use super::line::{LineError, parse_line};
use std::io::{self, BufRead, Read};

/// An iterator over the events of a history with their line numbers, counted from 1.
#[derive(Debug)]
pub struct Reader<R> {
    input: R,
    line_number: u64,
    line: Vec<u8>,
}

/// Why reading a history failed; each variant names its line.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("line {line} cannot be read")]
    Io {
        line: u64,
        #[source]
        source: io::Error,
    },
    #[error("line {line} is longer than {MAX_LINE_BYTES} bytes")]
    TooLong { line: u64 },
    #[error("line {line} is invalid")]
    Line {
        line: u64,
        #[source]
        source: LineError,
    },
}

impl<R: BufRead> Reader<R> {
    pub fn new(input: R) -> Reader<R> {
        Reader {
            input,
            line_number: 0,
            line: Vec::new(),
        }
    }

    /// The next event, `None` at the end. An empty line is skipped, but counted.
    pub fn next_event(&mut self) -> Result<Option<(u64, Event)>, ReadError> {
        loop {
            self.line_number += 1;
            let line = self.line_number;

            // One byte more than the limit leaves room for the newline.
            self.line.clear();
            let mut limited = self.input.by_ref().take(MAX_LINE_BYTES as u64 + 1);
            let read_bytes = limited
                .read_until(b'\n', &mut self.line)
                .map_err(|source| ReadError::Io { line, source })?;
            if read_bytes == 0 {
                return Ok(None);
            }

            let text = self.line.strip_suffix(b"\n").unwrap_or(&self.line);
            if text.len() > MAX_LINE_BYTES {
                return Err(ReadError::TooLong { line });
            }
            if text.is_empty() {
                continue;
            }

            let event = parse_line(text).map_err(|source| ReadError::Line { line, source })?;
            return Ok(Some((line, event)));
        }
    }
}

impl<R: BufRead> Iterator for Reader<R> {
    type Item = Result<(u64, Event), ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_event().transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINE: &str = r#"{"time_ns":1,"proc":1,"action":{"poll_invoke":{"op":1}}}"#;

    #[test]
    fn empty_lines_are_counted_and_the_last_newline_is_optional() {
        let history = format!("{LINE}\n\n{LINE}");
        let numbers: Vec<u64> = Reader::new(history.as_bytes())
            .map(|event| event.unwrap().0)
            .collect();
        assert_eq!(numbers, [1, 3]);
    }

    #[test]
    fn a_torn_last_line_is_reported_after_the_complete_ones() {
        let history = format!("{LINE}\n{}", &LINE[..20]);
        let mut reader = Reader::new(history.as_bytes());

        assert!(matches!(reader.next_event(), Ok(Some((1, _)))));
        assert!(matches!(
            reader.next_event(),
            Err(ReadError::Line { line: 2, .. })
        ));
        assert!(matches!(reader.next_event(), Ok(None)));
    }
}
