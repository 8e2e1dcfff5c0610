//! The pools that all tenants share.
