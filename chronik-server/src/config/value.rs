//! The types a key may have, and how each is read from text and written back.

use std::cmp::Ordering;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use bytesize::ByteSize;
use chronik_core::tier::backup::TopicSelection;
use tracing_subscriber::filter::Targets;

/// What the values of a key look like, for people and for the file format.
#[derive(Clone, Copy, Debug)]
pub struct Kind {
    /// Its name in the documentation.
    pub name: &'static str,
    /// The value placeholder shown after a flag.
    pub placeholder: &'static str,
    /// How its values are written in a file.
    pub literal: Literal,
}

/// How a value is written in a TOML file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Literal {
    /// Unquoted: numbers and booleans.
    Bare,
    /// Between quotes.
    Quoted,
    /// A list of quoted values, separated by commas elsewhere.
    List,
}

/// Why a value cannot be parsed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ValueError {
    /// The text has the wrong format.
    #[error("expected {expected}")]
    Syntax {
        /// What the text should have been, with an example.
        expected: &'static str,
    },
    /// A quantity without its unit.
    #[error("a unit is missing: write {example}")]
    UnitMissing {
        /// The same number with a likely unit.
        example: String,
    },
    /// A quantity with an unknown unit.
    #[error("unknown unit `{unit}`: use one of {known}")]
    UnitUnknown {
        /// The text after the number.
        unit: String,
        /// Every unit of this quantity.
        known: &'static str,
    },
    /// The configuration is shown to operators and copied into support bundles.
    #[error("expected a URL without a user or a password")]
    Credentials,
    /// The value has the right form but is too small or too large.
    #[error("must lie between {low} and {high}")]
    OutOfRange {
        /// Smallest value allowed.
        low: &'static str,
        /// Largest value allowed.
        high: &'static str,
    },
}

/// A type a key may have.
pub(super) trait Value: Sized {
    const KIND: Kind;

    fn parse(text: &str) -> Result<Self, ValueError>;

    /// Order, for types that have ranges.
    fn compare(&self, _other: &Self) -> Option<Ordering> {
        None
    }
}

/// A number of bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Size(pub u64);

/// A host and a port: an address to listen on or to advertise.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Endpoint {
    host: String,
    port: u16,
}

/// The URL to which traces are posted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CollectorUrl(String);

/// A topic name in which `*` stands for any text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicPattern(pub String);

/// Another node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Peer {
    /// Its `node.id`.
    pub id: u32,
    /// Where other nodes reach it.
    pub endpoint: Endpoint,
}

/// How log segments are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IoMode {
    /// Direct if the file system can do it, else buffered.
    Auto,
    /// Bypass the page cache, with no fallback.
    Direct,
    /// Through the page cache.
    Buffered,
}

/// Which nodes must be present to form a new cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bootstrap {
    /// More than half of `cluster.peers`.
    Majority,
    /// Every node of `cluster.peers`.
    All,
}

/// What the cluster balances by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoRebalance {
    /// Nothing; leadership still returns to preferred leaders.
    Off,
    /// Preferred leaders; no data is copied.
    Leaders,
    /// Preferred leaders and replicas.
    Replicas,
}

/// Which partitions have series of their own in the metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartitionSeries {
    /// All that the node leads while they fit the limit, and otherwise the under-replicated ones.
    Auto,
    /// The under-replicated ones.
    Problems,
    /// All that the node leads.
    All,
    /// Only the metadata log.
    None,
}

/// Where the addresses of other nodes come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiscoveryMode {
    /// The configuration.
    Static,
    /// SRV records.
    Dns,
}

/// How snapshots are compressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotCompression {
    /// Fast, and small.
    Zstd,
    /// For tools that support nothing else.
    Gzip,
    /// No compression.
    None,
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Human on a terminal, JSON otherwise.
    Auto,
    /// For people.
    Human,
    /// For machines.
    Json,
}

/// What is logged: a severity, or severities by module.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogFilter {
    text: String,
}

impl Size {
    /// The number of bytes.
    pub const fn bytes(self) -> u64 {
        self.0
    }

    /// The number of bytes as a length in memory.
    pub fn in_memory(self) -> usize {
        usize::try_from(self.0).expect("sizes in the table fit the address space of 64 bits")
    }
}

impl Endpoint {
    /// A name or an address; IPv6 without its brackets.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// The port; 0 asks the system for a free one.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Whether it is the wildcard address, which remote hosts cannot connect to.
    pub fn is_wildcard(&self) -> bool {
        self.host
            .parse::<IpAddr>()
            .is_ok_and(|address| address.is_unspecified())
    }

    /// Whether only processes of the same machine can connect to it.
    pub fn is_loopback(&self) -> bool {
        self.host == "localhost"
            || self
                .host
                .parse::<IpAddr>()
                .is_ok_and(|address| address.is_loopback())
    }

    /// The address, if the host is an IP address.
    pub(crate) fn socket_address(&self) -> Option<SocketAddr> {
        Some(SocketAddr::new(self.host.parse().ok()?, self.port))
    }

    pub(super) fn with_port(&self, port: u16) -> Self {
        Self {
            host: self.host.clone(),
            port,
        }
    }

    /// The same port on every address of the machine.
    pub(super) fn on_every_address(&self) -> Self {
        Self {
            host: "0.0.0.0".to_owned(),
            port: self.port,
        }
    }

    /// Whether both cannot be bound at the same time.
    pub(super) fn collides_with(&self, other: &Self) -> bool {
        let same_host = self.host_address() == other.host_address();
        let port_taken = self.port != 0 && self.port == other.port;
        port_taken && (same_host || self.is_wildcard() || other.is_wildcard())
    }

    fn host_address(&self) -> &str {
        match self.host.as_str() {
            "localhost" => "127.0.0.1",
            host => host,
        }
    }
}

impl LogFilter {
    /// Parses a filter written by an operator.
    pub fn read(text: &str) -> Result<Self, ValueError> {
        Self::parse(text)
    }

    /// As it was written.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// The filter in the form the log library wants.
    pub fn targets(&self) -> Targets {
        self.text
            .parse()
            .expect("the text was parsed when the value was created")
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') {
            write!(formatter, "[{host}]:{port}")
        } else {
            write!(formatter, "{host}:{port}")
        }
    }
}

impl fmt::Display for CollectorUrl {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl fmt::Display for Peer {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}@{}", self.id, self.endpoint)
    }
}

impl fmt::Display for Size {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (unit, bytes) = SIZE_UNITS
            .iter()
            .rev()
            .find(|(_, bytes)| self.0 >= *bytes && self.0.is_multiple_of(*bytes))
            .unwrap_or(&SIZE_UNITS[0]);
        write!(formatter, "{}{unit}", self.0 / bytes)
    }
}

impl Value for bool {
    const KIND: Kind = Kind {
        name: "true or false",
        placeholder: "BOOL",
        literal: Literal::Bare,
    };

    fn parse(text: &str) -> Result<Self, ValueError> {
        text.parse().map_err(|_| ValueError::Syntax {
            expected: "true or false",
        })
    }
}

macro_rules! integer_value {
    ($($integer:ty),+) => {$(
        impl Value for $integer {
            const KIND: Kind = Kind { name: "integer", placeholder: "N", literal: Literal::Bare };

            fn parse(text: &str) -> Result<Self, ValueError> {
                text.parse().map_err(|_| ValueError::Syntax { expected: "a whole number, not negative, like 8" })
            }

            fn compare(&self, other: &Self) -> Option<Ordering> {
                Some(self.cmp(other))
            }
        }
    )+};
}

integer_value!(u16, u32, u64);

impl Value for f64 {
    const KIND: Kind = Kind {
        name: "number",
        placeholder: "NUMBER",
        literal: Literal::Bare,
    };

    fn parse(text: &str) -> Result<Self, ValueError> {
        let number = text.parse().ok().filter(|number: &f64| number.is_finite());
        number.ok_or(ValueError::Syntax {
            expected: "a number like 0.01",
        })
    }

    fn compare(&self, other: &Self) -> Option<Ordering> {
        self.partial_cmp(other)
    }
}

impl Value for Duration {
    const KIND: Kind = Kind {
        name: "duration",
        placeholder: "DURATION",
        literal: Literal::Quoted,
    };

    fn parse(text: &str) -> Result<Self, ValueError> {
        let expected = "a duration like 500ms";
        check_units(text, "us, ms, s, m, h, d", "ms")?;
        humantime::parse_duration(text).map_err(|_| ValueError::Syntax { expected })
    }

    fn compare(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Value for Size {
    const KIND: Kind = Kind {
        name: "size",
        placeholder: "SIZE",
        literal: Literal::Quoted,
    };

    fn parse(text: &str) -> Result<Self, ValueError> {
        let expected = "a size like 64MiB";
        check_units(text, "B, KiB, MiB, GiB, TiB", "MiB")?;
        match text.parse() {
            // The parser saturates on overflow.
            Ok(ByteSize(bytes)) if bytes < u64::MAX => Ok(Self(bytes)),
            _ => Err(ValueError::Syntax { expected }),
        }
    }

    fn compare(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Value for String {
    const KIND: Kind = Kind {
        name: "text",
        placeholder: "TEXT",
        literal: Literal::Quoted,
    };

    fn parse(text: &str) -> Result<Self, ValueError> {
        let expected = "text of at most 255 visible characters without spaces";
        let fits = text.len() <= 255 && text.bytes().all(|byte| byte.is_ascii_graphic());
        if fits {
            Ok(text.to_owned())
        } else {
            Err(ValueError::Syntax { expected })
        }
    }
}

impl Value for TopicPattern {
    const KIND: Kind = Kind {
        name: "topic pattern",
        placeholder: "PATTERN",
        literal: Literal::Quoted,
    };

    fn parse(text: &str) -> Result<Self, ValueError> {
        let expected = "a topic name in which * stands for any text, like shop.*";
        match TopicSelection::check_pattern(text) {
            Ok(()) => Ok(TopicPattern(text.to_owned())),
            Err(_) => Err(ValueError::Syntax { expected }),
        }
    }
}

impl Value for PathBuf {
    const KIND: Kind = Kind {
        name: "path",
        placeholder: "PATH",
        literal: Literal::Quoted,
    };

    fn parse(text: &str) -> Result<Self, ValueError> {
        let fits = !text.is_empty() && !text.contains('\0');
        if fits {
            Ok(text.into())
        } else {
            Err(ValueError::Syntax {
                expected: "a path like /var/lib/chronik",
            })
        }
    }
}

impl Value for Endpoint {
    const KIND: Kind = Kind {
        name: "host:port",
        placeholder: "HOST:PORT",
        literal: Literal::Quoted,
    };

    fn parse(text: &str) -> Result<Self, ValueError> {
        let expected =
            "HOST:PORT, like 127.0.0.1:9092 or [::1]:9092; 0.0.0.0 stands for every address";
        let rejection = ValueError::Syntax { expected };
        let (host, port) = text.rsplit_once(':').ok_or(rejection.clone())?;
        let port = port.parse().map_err(|_| rejection.clone())?;
        let host = match host.strip_prefix('[') {
            Some(rest) => ipv6_host(rest),
            None => plain_host(host),
        };
        host.map(|host| Self { host, port }).ok_or(rejection)
    }
}

impl Value for CollectorUrl {
    const KIND: Kind = Kind {
        name: "URL",
        placeholder: "URL",
        literal: Literal::Quoted,
    };

    fn parse(text: &str) -> Result<Self, ValueError> {
        let reject = |expected| Err(ValueError::Syntax { expected });
        let syntax = "a URL like http://localhost:4318";
        let Ok(mut url) = reqwest::Url::parse(text) else {
            return reject(syntax);
        };

        // The configuration is shown to operators and copied into support bundles.
        if !url.username().is_empty() || url.password().is_some() || url.query().is_some() {
            return reject(
                "a URL without credentials or a query; put credentials into OTEL_EXPORTER_OTLP_HEADERS",
            );
        }

        if url.path() == "/" {
            url.set_path("/v1/traces");
        }
        let is_uri = url.as_str().parse::<hyper::Uri>().is_ok();
        if matches!(url.scheme(), "http" | "https") && url.port() != Some(0) && is_uri {
            Ok(Self(url.into()))
        } else {
            reject(syntax)
        }
    }
}

impl Value for Peer {
    const KIND: Kind = Kind {
        name: "id@host:port",
        placeholder: "ID@HOST:PORT",
        literal: Literal::Quoted,
    };

    fn parse(text: &str) -> Result<Self, ValueError> {
        let rejection = ValueError::Syntax {
            expected: "ID@HOST:PEERPORT, like 1@127.0.0.1:9192",
        };
        let (id, endpoint) = text.split_once('@').ok_or(rejection.clone())?;
        let id = id.parse().map_err(|_| rejection.clone())?;
        let endpoint = Endpoint::parse(endpoint).map_err(|_| rejection)?;
        Ok(Self { id, endpoint })
    }
}

macro_rules! enum_value {
    (@parse $Enum:ty, $name:literal, $placeholder:literal, $($text:literal => $Variant:ident),+) => {
        impl Value for $Enum {
            const KIND: Kind = Kind { name: $name, placeholder: $placeholder, literal: Literal::Quoted };

            fn parse(text: &str) -> Result<Self, ValueError> {
                match text {
                    $($text => Ok(Self::$Variant),)+
                    _ => Err(ValueError::Syntax { expected: $name }),
                }
            }
        }
    };
    ($Enum:ty, $name:literal, $placeholder:literal, $($text:literal => $Variant:ident),+) => {
        enum_value!(@parse $Enum, $name, $placeholder, $($text => $Variant),+);

        impl std::fmt::Display for $Enum {
            fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                formatter.pad(match self {
                    $(Self::$Variant => $text,)+
                })
            }
        }
    };
}

pub(super) use enum_value;

enum_value!(IoMode, "auto, direct or buffered", "MODE", "auto" => Auto, "direct" => Direct, "buffered" => Buffered);
enum_value!(Bootstrap, "majority or all", "NODES", "majority" => Majority, "all" => All);
enum_value!(AutoRebalance, "off, leaders or replicas", "MODE", "off" => Off, "leaders" => Leaders, "replicas" => Replicas);
enum_value!(PartitionSeries, "auto, problems, all or none", "WHICH", "auto" => Auto, "problems" => Problems, "all" => All, "none" => None);
enum_value!(DiscoveryMode, "static or dns", "MODE", "static" => Static, "dns" => Dns);
enum_value!(SnapshotCompression, "zstd, gzip or none", "CODEC", "zstd" => Zstd, "gzip" => Gzip, "none" => None);
enum_value!(LogFormat, "auto, human or json", "FORMAT", "auto" => Auto, "human" => Human, "json" => Json);

impl Value for LogFilter {
    const KIND: Kind = Kind {
        name: "log filter",
        placeholder: "FILTER",
        literal: Literal::Quoted,
    };

    fn parse(text: &str) -> Result<Self, ValueError> {
        let expected = "a severity (error, warn, info, debug, trace, off) or directives such as info,chronik_server=debug";
        let understood = text.split(',').all(is_log_directive) && text.parse::<Targets>().is_ok();
        if understood {
            Ok(Self {
                text: text.to_owned(),
            })
        } else {
            Err(ValueError::Syntax { expected })
        }
    }
}

impl<T: Value> Value for Option<T> {
    const KIND: Kind = T::KIND;

    fn parse(text: &str) -> Result<Self, ValueError> {
        if text.is_empty() {
            Ok(None)
        } else {
            T::parse(text).map(Some)
        }
    }

    fn compare(&self, other: &Self) -> Option<Ordering> {
        match (self, other) {
            (Some(value), Some(other)) => value.compare(other),
            _ => None,
        }
    }
}

impl<T: Value> Value for Vec<T> {
    const KIND: Kind = Kind {
        literal: Literal::List,
        ..T::KIND
    };

    fn parse(text: &str) -> Result<Self, ValueError> {
        text.split(',')
            .map(str::trim)
            .filter(|item| !item.is_empty())
            .map(T::parse)
            .collect()
    }
}

/// Units in bytes, smallest first.
const SIZE_UNITS: &[(&str, u64)] = &[
    ("B", 1),
    ("KiB", 1 << 10),
    ("MiB", 1 << 20),
    ("GiB", 1 << 30),
    ("TiB", 1 << 40),
];

/// Accepts only the `known` units. The parsers know more, which invite mistakes: `M` is a month, and `MB` is 1000 kB.
fn check_units(text: &str, known: &'static str, likely_unit: &str) -> Result<(), ValueError> {
    if text.trim().parse::<f64>().is_ok() {
        let example = format!("{text}{likely_unit}");
        return Err(ValueError::UnitMissing { example });
    }
    let mut units = text.split(|character: char| !character.is_alphabetic());
    let unknown =
        units.find(|unit| !unit.is_empty() && !known.split(", ").any(|name| name == *unit));
    unknown
        .map(str::to_owned)
        .map_or(Ok(()), |unit| Err(ValueError::UnitUnknown { unit, known }))
}

/// The inside of `[...]`.
fn ipv6_host(rest: &str) -> Option<String> {
    let host = rest.strip_suffix(']')?;
    let address: std::net::Ipv6Addr = host.parse().ok()?;
    Some(address.to_string())
}

/// A name or an IPv4 address.
fn plain_host(host: &str) -> Option<String> {
    let fits = !host.is_empty()
        && host.len() <= 253
        && host
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_'));
    if fits { Some(host.to_owned()) } else { None }
}

/// A bare word must be a severity, because the log library would take a misspelt one for a module's name.
fn is_log_directive(directive: &str) -> bool {
    let severity = match directive.trim().split_once('=') {
        Some((target, severity)) if !target.is_empty() => severity,
        Some(_) => return false,
        None => directive.trim(),
    };
    let known = ["off", "error", "warn", "info", "debug", "trace"];
    known.contains(&severity.to_ascii_lowercase().as_str())
}
