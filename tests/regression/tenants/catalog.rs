//! What a tenant can do to the catalog and the audit log.
