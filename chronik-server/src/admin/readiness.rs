//! Whether the node serves clients, and if not, what it waits for.

/// Whether the node serves clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Readiness {
    /// Clients are served.
    pub ready: bool,
    /// Why the node is not ready; empty when it is.
    pub reasons: Vec<String>,
}

impl Readiness {
    /// The log is being read.
    pub fn starting() -> Self {
        Self::waiting_for("the node is starting: recovering its log and electing leaders")
    }

    /// Clients are served.
    pub fn serving() -> Self {
        Self {
            ready: true,
            reasons: Vec::new(),
        }
    }

    /// The node is shutting down.
    pub fn stopping() -> Self {
        Self::waiting_for(
            "the node is shutting down: finishing in-flight requests and accepting no new ones",
        )
    }

    /// Not ready, for one reason.
    pub fn waiting_for(reason: impl Into<String>) -> Self {
        Self {
            ready: false,
            reasons: vec![reason.into()],
        }
    }
}
