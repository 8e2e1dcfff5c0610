//! The identity of a span as it travels between processes: in a W3C `traceparent` header, or as bytes between nodes.

use opentelemetry::trace::{SpanId, TraceId};

/// A sampled span, to which another process can attach its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TraceContext {
    pub(super) trace_id: TraceId,
    pub(super) span_id: SpanId,
}

impl TraceContext {
    pub(crate) const ENCODED_BYTES: usize = 24;

    /// Returns the caller's span and whether the caller samples it; `None` if the header is invalid.
    pub(crate) fn parse_traceparent(header: &[u8]) -> Option<(TraceContext, bool)> {
        let mut fields = header.split(|byte| *byte == b'-');
        let [version] = parse_hex(fields.next()?)?;
        let context = TraceContext::new(parse_hex(fields.next()?)?, parse_hex(fields.next()?)?)?;
        let [flags] = parse_hex(fields.next()?)?;
        // Later versions may add fields.
        let is_valid = version != 0xff && (version > 0 || fields.next().is_none());
        if is_valid {
            Some((context, flags & 1 == 1))
        } else {
            None
        }
    }

    /// Returns the context at the start of `bytes`, and the rest.
    pub(crate) fn decode(bytes: &[u8]) -> Option<(TraceContext, &[u8])> {
        let (trace_id, rest) = bytes.split_first_chunk()?;
        let (span_id, rest) = rest.split_first_chunk()?;
        Some((TraceContext::new(*trace_id, *span_id)?, rest))
    }

    pub(crate) fn encode(&self) -> [u8; TraceContext::ENCODED_BYTES] {
        let mut bytes = [0; TraceContext::ENCODED_BYTES];
        bytes[..16].copy_from_slice(&self.trace_id.to_bytes());
        bytes[16..].copy_from_slice(&self.span_id.to_bytes());
        bytes
    }

    /// A new span of the same trace.
    pub(super) fn child(&self) -> TraceContext {
        TraceContext {
            trace_id: self.trace_id,
            span_id: super::new_span_id(),
        }
    }

    /// Ids of only zeros are invalid.
    fn new(trace_id: [u8; 16], span_id: [u8; 8]) -> Option<TraceContext> {
        if trace_id != [0; 16] && span_id != [0; 8] {
            Some(TraceContext {
                trace_id: TraceId::from_bytes(trace_id),
                span_id: SpanId::from_bytes(span_id),
            })
        } else {
            None
        }
    }
}

/// Accepts exactly two lowercase digits per byte.
fn parse_hex<const BYTES: usize>(text: &[u8]) -> Option<[u8; BYTES]> {
    let digit = |character: u8| match character {
        b'0'..=b'9' => Some(character - b'0'),
        b'a'..=b'f' => Some(character - b'a' + 10),
        _ => None,
    };
    if text.len() != 2 * BYTES {
        return None;
    }

    let mut bytes = [0; BYTES];
    for (byte, pair) in bytes.iter_mut().zip(text.chunks(2)) {
        *byte = digit(pair[0])? * 16 + digit(pair[1])?;
    }
    Some(bytes)
}
