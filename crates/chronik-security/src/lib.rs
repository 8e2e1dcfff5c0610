//! TLS, certificates, SCRAM and JWT, shared by the server and the tools.
