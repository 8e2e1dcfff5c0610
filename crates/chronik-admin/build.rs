//! Generates Rust from the protobuf file: one definition gives the gRPC messages, their JSON form and its schema.

use std::error::Error;
use std::path::PathBuf;

use prost::Message;
use prost_types::FileDescriptorSet;

/// JSON uses serde, not proto3's mapping, in which 64-bit integers are strings and comparisons in `jq` would be wrong.
const JSON: &str = "#[derive(serde::Serialize, serde::Deserialize, schemars::JsonSchema)]";

const CONTRACT: &str = "proto/chronik/admin/v1/admin.proto";

/// Messages with a password or a token; `lib.rs` gives them a `Debug` without their fields.
const SECRET: [&str; 3] = ["SetUserRequest", "SaltedPassword", "TokenCreated"];
/// Messages of requests whose names do not end in `Request`.
const REQUEST_PARTS: [&str; 6] = [
    "Expect",
    "OffsetRange",
    "Acl",
    "AclFilter",
    "QuotaEntityPart",
    "SaltedPassword",
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed={CONTRACT}");
    let files = protox::compile([CONTRACT], ["proto"])?;
    #[expect(
        clippy::disallowed_methods,
        reason = "cargo tells a build script where to write in no other way"
    )]
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("admin.bin"), files.encode_to_vec())?;

    let mut builder = tonic_prost_build::configure()
        .build_transport(false)
        .type_attribute(".", JSON)
        .message_attribute(".", "#[serde(default)]")
        .skip_debug(SECRET.map(|name| format!(".chronik.admin.v1.{name}")))
        .btree_map(".");

    // A misspelt field in a request must not be silently ignored.
    for request in request_messages(&files) {
        builder = builder.message_attribute(request, "#[serde(deny_unknown_fields)]");
    }

    builder.compile_fds(files)?;
    Ok(())
}

/// Returns the names of the request messages, as opposed to responses.
fn request_messages(files: &FileDescriptorSet) -> Vec<String> {
    let messages = files.file.iter().flat_map(|file| {
        let package = file.package().to_owned();
        let names = file.message_type.iter().map(|message| message.name());
        names
            .filter(|name| name.ends_with("Request") || REQUEST_PARTS.contains(name))
            .map(move |name| format!("{package}.{name}"))
    });
    messages.collect()
}
