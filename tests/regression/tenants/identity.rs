//! Who a client is, and the limits that follow from it.
