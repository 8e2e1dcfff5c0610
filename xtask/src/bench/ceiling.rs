//! The maximum rate of Kafka's producer tool on this machine, measured against a broker that discards everything.
//!
//! The broker implements just enough of the protocol for a producer, in the oldest versions that clients still support.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::thread;

use super::cell::Cell;
use super::tools::{self, Produced};
use crate::error::XtaskError;
use crate::step;

const PRODUCE: i16 = 0;
const METADATA: i16 = 3;
const API_VERSIONS: i16 = 18;
const INIT_PRODUCER_ID: i16 = 22;
/// The supported APIs, each in one version.
const SERVED: [(i16, i16); 4] = [
    (PRODUCE, 3),
    (METADATA, 1),
    (API_VERSIONS, 0),
    (INIT_PRODUCER_ID, 0),
];
const UNSUPPORTED_VERSION: i16 = 35;
const NODE_ID: i32 = 1;
/// The tool's requests are far smaller; a larger one is an error.
const REQUEST_MAX_BYTES: usize = 100 << 20;

/// Measures the tool with this cell's records against a broker whose only cost is reading its socket.
pub(super) fn measure(cell: Cell, records: u64) -> Result<Produced, XtaskError> {
    let dir = step::work_dir("bench")?;
    let address = listen(cell).map_err(XtaskError::file("listen for", "the producer tool"))?;
    let (produced, _) = tools::produce(&dir, &address.to_string(), cell, records)?;
    Ok(produced)
}

/// Serves until this process ends.
fn listen(cell: Cell) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let address = listener.local_addr()?;
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            // The tool closes the connection when it is done.
            thread::spawn(move || serve(stream, cell, address));
        }
    });
    Ok(address)
}

fn serve(mut stream: TcpStream, cell: Cell, address: SocketAddr) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut request = Vec::new();
    loop {
        let mut len = [0; 4];
        stream.read_exact(&mut len)?;
        let len = u32::from_be_bytes(len) as usize;
        if len > REQUEST_MAX_BYTES {
            return Err(io::ErrorKind::InvalidData.into());
        }
        request.resize(len, 0);
        stream.read_exact(&mut request)?;
        let answer = answer(&request, cell, address).ok_or(io::ErrorKind::InvalidData)?;
        stream.write_all(&answer)?;
    }
}

/// Returns the framed response to a request, or nothing if the request is not supported.
fn answer(request: &[u8], cell: Cell, address: SocketAddr) -> Option<Vec<u8>> {
    let mut request = Fields(request);
    let (key, version) = (request.int16()?, request.int16()?);
    let correlation = request.int32()?;
    let _client = request.string()?;
    let mut answer = Answer::default();
    answer.int32(correlation);
    match key {
        API_VERSIONS => {
            let is_served = SERVED.contains(&(key, version));
            answer.int16(if is_served { 0 } else { UNSUPPORTED_VERSION });
            answer.count(SERVED.len());
            for (key, version) in SERVED {
                answer.int16(key);
                answer.int16(version);
                answer.int16(version);
            }
        }
        METADATA => {
            answer.count(1);
            answer.int32(NODE_ID);
            answer.string(&address.ip().to_string());
            answer.int32(address.port().into());
            answer.int16(-1);
            answer.int32(NODE_ID);
            answer.count(1);
            answer.int16(0);
            answer.string(&cell.topic());
            answer.0.push(0);
            answer.count(cell.partitions as usize);
            for partition in 0..cell.partitions {
                answer.int16(0);
                answer.int32(partition.cast_signed());
                answer.int32(NODE_ID);
                for _replicas_and_in_sync in 0..2 {
                    answer.count(1);
                    answer.int32(NODE_ID);
                }
            }
        }
        INIT_PRODUCER_ID => {
            answer.int32(0);
            answer.int16(0);
            answer.int64(1);
            answer.int16(0);
        }
        PRODUCE => {
            let _transaction = request.string()?;
            let (_acks, _timeout) = (request.int16()?, request.int32()?);
            let topics = request.int32()?;
            answer.int32(topics);
            for _ in 0..topics {
                answer.string(request.string()?);
                let partitions = request.int32()?;
                answer.int32(partitions);
                for _ in 0..partitions {
                    answer.int32(request.int32()?);
                    let records = request.int32()?;
                    request.take(usize::try_from(records).ok()?)?;
                    answer.int16(0);
                    answer.int64(0);
                    answer.int64(-1);
                }
            }
            answer.int32(0);
        }
        _ => return None,
    }
    Some(answer.framed())
}

/// The unread rest of a request.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(len)?;
        self.0 = rest;
        Some(taken)
    }

    fn int16(&mut self) -> Option<i16> {
        let bytes = self.take(2)?.try_into().ok()?;
        Some(i16::from_be_bytes(bytes))
    }

    fn int32(&mut self) -> Option<i32> {
        let bytes = self.take(4)?.try_into().ok()?;
        Some(i32::from_be_bytes(bytes))
    }

    /// A null string is read as empty.
    fn string(&mut self) -> Option<&'a str> {
        let len = usize::try_from(self.int16()?).unwrap_or_default();
        std::str::from_utf8(self.take(len)?).ok()
    }
}

#[derive(Default)]
struct Answer(Vec<u8>);

impl Answer {
    fn int16(&mut self, number: i16) {
        self.0.extend(number.to_be_bytes());
    }

    fn int32(&mut self, number: i32) {
        self.0.extend(number.to_be_bytes());
    }

    fn int64(&mut self, number: i64) {
        self.0.extend(number.to_be_bytes());
    }

    fn count(&mut self, count: usize) {
        self.int32(i32::try_from(count).expect("a cell has few partitions"));
    }

    fn string(&mut self, text: &str) {
        self.int16(i16::try_from(text.len()).expect("names of topics are short"));
        self.0.extend(text.as_bytes());
    }

    fn framed(self) -> Vec<u8> {
        let len = u32::try_from(self.0.len()).expect("answers are short");
        [&len.to_be_bytes(), &self.0[..]].concat()
    }
}
