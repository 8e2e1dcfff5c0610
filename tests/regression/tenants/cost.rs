//! What one request can cost.
