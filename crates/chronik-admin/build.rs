//! Generates Rust from the protobuf file: one definition gives the gRPC messages, their JSON form and its schema,
//! and the table of methods.

use std::error::Error;
use std::fmt::Write;
use std::path::PathBuf;

use prost::Message;
use prost_types::FileDescriptorSet;
use protox::prost_reflect::{DescriptorPool, DynamicMessage, MethodDescriptor};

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
    println!("cargo::rerun-if-changed=proto");
    let mut compiler = protox::Compiler::new(["proto"])?;
    compiler.include_source_info(true).include_imports(false);
    compiler.open_file(CONTRACT)?;

    // Only the options are imported, and `prost_types` drops those. Without the import, the set is self-contained.
    let mut files = compiler.file_descriptor_set();
    for file in &mut files.file {
        file.dependency.clear();
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "cargo tells a build script where to write in no other way"
    )]
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("admin.bin"), files.encode_to_vec())?;

    let pool = compiler.descriptor_pool();
    std::fs::write(out.join("methods.rs"), generate_table(&pool, &files)?)?;
    std::fs::write(out.join("for_each_method.rs"), generate_macro(&pool)?)?;

    let mut builder = prost_build::Config::new();
    builder
        .type_attribute(".", JSON)
        .message_attribute(".", "#[serde(default)]")
        .skip_debug(SECRET.map(|name| format!(".chronik.admin.v1.{name}")))
        .btree_map(["."]);

    // A misspelt field in a request must not be silently ignored.
    for request in request_messages(&files) {
        builder.message_attribute(request, "#[serde(deny_unknown_fields)]");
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

/// Generates an array with one `Method` for each RPC.
fn generate_table(
    pool: &DescriptorPool,
    files: &FileDescriptorSet,
) -> Result<String, Box<dyn Error>> {
    let mut table = "[\n".to_owned();
    for service in pool.services() {
        for method in service.methods() {
            let row = generate_row(&method, files)
                .map_err(|error| format!("{}: {error}", method.full_name()))?;
            writeln!(table, "{row},")?;
        }
    }
    Ok(table + "]")
}

fn generate_row(
    method: &MethodDescriptor,
    files: &FileDescriptorSet,
) -> Result<String, Box<dyn Error>> {
    let pool = method.parent_pool();
    let extension = pool.get_extension_by_name("chronik.admin.options.method");
    let extension = extension.ok_or("options.proto is not imported")?;
    let options = method.options();
    let option = options.get_extension(&extension);
    let option = option.as_message().ok_or("the option is not a message")?;

    let path = option.get_field_by_name("path").ok_or("there is no path")?;
    let path = path.as_str().filter(|path| !path.is_empty());
    let path = path.ok_or("the path is missing")?;
    let impact = match read_enum(option, "impact").as_deref() {
        Some("READ") => "Read",
        Some("WRITE") => "Write",
        Some("DESTRUCTIVE") => "Destructive",
        _ => return Err("the impact is missing".into()),
    };
    let role = match read_enum(option, "role").as_deref() {
        Some("ANY") => "None",
        Some("VIEWER") => "Some(Role::Viewer)",
        Some("OPERATOR") => "Some(Role::Operator)",
        Some("ADMIN") => "Some(Role::Admin)",
        _ => return Err("the role is missing".into()),
    };

    // A proto3 field that has its default value counts as absent, so a present flag is true.
    let takes_secret = option.has_field_by_name("takes_secret");
    let verb = if impact == "Read" && !option.has_field_by_name("post") {
        "Get"
    } else {
        "Post"
    };
    let form = if option.has_field_by_name("raw_bytes") {
        "Bytes"
    } else if method.is_server_streaming() {
        "Lines"
    } else {
        "Object"
    };
    let summary = read_comment(method, files).ok_or("the comment is missing")?;

    Ok(format!(
        "Method {{ service: {service:?}, rpc: {rpc:?}, verb: Verb::{verb}, path: {path:?}, impact: Impact::{impact}, \
         form: Form::{form}, role: {role}, takes_secret: {takes_secret}, summary: {summary:?}, \
         request: schema::<v1::{request}>, response: schema::<v1::{response}> }}",
        service = method.parent_service().name(),
        rpc = method.name(),
        request = method.input().name(),
        response = method.output().name(),
    ))
}

/// Returns the name of an enum field's value.
fn read_enum(message: &DynamicMessage, name: &str) -> Option<String> {
    let (field, value) = message.fields().find(|(field, _)| field.name() == name)?;
    let value = field.kind().as_enum()?.get_value(value.as_enum_number()?)?;
    Some(value.name().to_owned())
}

/// Returns the comment above a method, on one line.
fn read_comment(method: &MethodDescriptor, files: &FileDescriptorSet) -> Option<String> {
    let locations = &files.file.first()?.source_code_info.as_ref()?.location;
    let location = locations
        .iter()
        .find(|location| location.path == method.path())?;
    let words: Vec<&str> = location
        .leading_comments
        .as_ref()?
        .split_whitespace()
        .collect();
    Some(words.join(" "))
}

/// Generates the macro from which the server and the client implement the unary methods.
fn generate_macro(pool: &DescriptorPool) -> Result<String, Box<dyn Error>> {
    let mut sections = String::new();
    for service in pool.services() {
        writeln!(
            sections,
            "{} in {} {{",
            service.name(),
            snake_case(service.name())
        )?;
        for method in service
            .methods()
            .filter(|method| !method.is_server_streaming())
        {
            writeln!(
                sections,
                "{}: {}({}) -> {};",
                method.name(),
                snake_case(method.name()),
                method.input().name(),
                method.output().name()
            )?;
        }
        sections.push_str("}\n");
    }

    Ok(format!(
        "/// Passes the unary methods to a macro, in the form `Raft in raft {{ StepDown: step_down(Request) -> Response; }}`.\n\
         #[macro_export]\n\
         macro_rules! for_each_method {{ ($generate:ident) => {{ $generate! {{ {sections} }} }}; }}\n"
    ))
}

fn snake_case(name: &str) -> String {
    let mut snake = String::new();
    for letter in name.chars() {
        if letter.is_ascii_uppercase() && !snake.is_empty() {
            snake.push('_');
        }
        snake.push(letter.to_ascii_lowercase());
    }
    snake
}
