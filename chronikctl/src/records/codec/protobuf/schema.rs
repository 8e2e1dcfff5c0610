//! Compiles a Protobuf schema with its imports, and finds a message in it by name or by Confluent's message indexes.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::PathBuf;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use protox::file::{File, FileResolver, GoogleFileResolver, IncludeFileResolver};
use protox::prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use protox::prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FileDescriptorProto, UninterpretedOption,
};
use protox::prost_reflect::{FileDescriptor, MessageDescriptor};
use protox::{Compiler, Error};

use super::well_known::built_in_source;
use crate::records::codec::{Cursor, Mismatch, write_zigzag};

/// The compiler stores the full name of each field, which includes the names of its package and its messages.
const MAX_SCOPE_BYTES: usize = 512;
/// The compiler follows every path through them, which takes exponential time.
const MAX_PUBLIC_IMPORTS: usize = 48;
/// Some of the compiler's checks take quadratic time.
const MAX_DECLARATIONS: usize = 20_000;
/// The compiler searches all source locations for each error, so errors in a file with more of them get no line number.
const MAX_LOCATIONS: usize = 5_000;
const ONLY_PROTO_2_AND_3: &str = "only proto2 and proto3 are supported, not Protobuf editions";

/// Where the files of a schema are.
#[derive(Default)]
pub(crate) struct Imports {
    /// By name, each as source or as a descriptor in base64: a registry may return either.
    pub(crate) texts: BTreeMap<String, String>,
    /// Empty for a schema from a registry, which must not read this machine's files.
    pub(crate) directories: Vec<PathBuf>,
}

impl Imports {
    fn find_file(&self, name: &str) -> Result<File, Error> {
        if let Some(text) = self.texts.get(name) {
            return match BASE64_STANDARD.decode(text.trim()) {
                Ok(bytes) => parse_descriptor(&bytes),
                Err(_) => parse_source(name, text),
            };
        }

        for directory in &self.directories {
            if directory.join(name).is_file() {
                return IncludeFileResolver::new(directory.clone()).open_file(name);
            }
        }
        match built_in_source(name) {
            Some(source) => File::from_source(name, &source),
            None => GoogleFileResolver::new().open_file(name),
        }
    }
}

/// Its source locations are dropped, because nothing has checked their numbers.
fn parse_descriptor(bytes: &[u8]) -> Result<File, Error> {
    let decoded = File::decode_file_descriptor_proto(bytes).map_err(Error::new)?;
    let mut file = decoded.file_descriptor_proto().clone();
    file.source_code_info = None;
    Ok(File::from_file_descriptor_proto(file))
}

fn parse_source(name: &str, source: &str) -> Result<File, Error> {
    if source.lines().any(|line| line.starts_with("edition = \"")) {
        return Err(Error::new(format!("{name}: {ONLY_PROTO_2_AND_3}")));
    }

    let mut file = File::from_source(name, source)?
        .file_descriptor_proto()
        .clone();
    move_map_entries_last(&mut file.message_type);
    Ok(File::from_file_descriptor_proto(file))
}

/// The parser adds a nested message for each `map` field. The message indexes of Confluent's Java serializer count only
/// the messages that the source spells out, so the added ones must not come before them.
fn move_map_entries_last(messages: &mut [DescriptorProto]) {
    messages.sort_by_key(|message| {
        message
            .options
            .as_ref()
            .is_some_and(|options| options.map_entry())
    });
    for message in messages {
        move_map_entries_last(&mut message.nested_type);
    }
}

/// Gives the compiler each file in a form that is safe to compile.
struct Resolver {
    imports: Imports,
    public_imports: Cell<usize>,
    declarations: Cell<usize>,
}

impl FileResolver for Resolver {
    fn open_file(&self, name: &str) -> Result<File, Error> {
        let mut file = self
            .imports
            .find_file(name)?
            .file_descriptor_proto()
            .clone();
        self.public_imports
            .update(|count| count + file.public_dependency.len());
        if self.public_imports.get() > MAX_PUBLIC_IMPORTS {
            return Err(Error::new(format!(
                "it has more than {MAX_PUBLIC_IMPORTS} public imports"
            )));
        }

        let added = file.dependency.len() + count_declarations(&file.message_type, &file.enum_type);
        self.declarations.update(|count| count + added);
        if self.declarations.get() > MAX_DECLARATIONS {
            return Err(Error::new(format!(
                "it has more than {MAX_DECLARATIONS} declarations"
            )));
        }

        file.name = Some(name.to_owned());
        reduce_file(&mut file).map_err(|problem| Error::new(format!("{name}: {problem}")))?;
        Ok(File::from_file_descriptor_proto(file))
    }
}

fn count_declarations(messages: &[DescriptorProto], enums: &[EnumDescriptorProto]) -> usize {
    let mut count = messages.len() + enums.len();
    for definition in enums {
        count += definition.value.len();
        count += definition.reserved_range.len() + definition.reserved_name.len();
    }
    for message in messages {
        count += message.field.len() + message.oneof_decl.len();
        count += message.reserved_range.len() + message.reserved_name.len();
        count += count_declarations(&message.nested_type, &message.enum_type);
    }
    count
}

pub(crate) fn compile(name: &str, imports: Imports) -> Result<FileDescriptor, Mismatch> {
    let mut compiler = Compiler::with_file_resolver(Resolver {
        imports,
        public_imports: Cell::new(0),
        declarations: Cell::new(0),
    });
    // Only the debug format has the file and the line.
    compiler
        .open_file(name)
        .map_err(|error| Mismatch::new(format!("{error:?}")))?;
    let file = compiler.descriptor_pool().get_file_by_name(name);
    file.ok_or_else(|| Mismatch::new(format!("{name} is not a file name")))
}

/// Removes what has no effect on the encoding. The compiler would parse a custom option with unbounded recursion, and a
/// decoded message would hold a copy of each default.
fn reduce_file(file: &mut FileDescriptorProto) -> Result<(), &'static str> {
    // `prost-reflect` panics at any other syntax.
    if !matches!(file.syntax.as_deref(), None | Some("proto2" | "proto3")) {
        return Err(ONLY_PROTO_2_AND_3);
    }
    if !file.package().is_empty() {
        file.package().split('.').try_for_each(check_name)?;
    }

    file.source_code_info
        .take_if(|info| info.location.len() > MAX_LOCATIONS);
    file.options = None;
    file.service.clear();
    file.extension.clear();
    let scope_bytes = file.name().len() + file.package().len();
    reduce_scope(&mut file.message_type, &mut file.enum_type, scope_bytes)
}

fn reduce_scope(
    messages: &mut [DescriptorProto],
    enums: &mut [EnumDescriptorProto],
    scope_bytes: usize,
) -> Result<(), &'static str> {
    if scope_bytes > MAX_SCOPE_BYTES {
        return Err("the full name of a file, package or message is too long");
    }

    for definition in enums {
        check_name(definition.name())?;
        if let Some(options) = &mut definition.options {
            keep_option(&mut options.uninterpreted_option, "allow_alias");
        }
        for value in &mut definition.value {
            check_name(value.name())?;
            value.options = None;
        }
    }

    for message in messages {
        reduce_message(message)?;
        let scope_bytes = scope_bytes + message.name().len();
        reduce_scope(
            &mut message.nested_type,
            &mut message.enum_type,
            scope_bytes,
        )?;
    }
    Ok(())
}

fn reduce_message(message: &mut DescriptorProto) -> Result<(), &'static str> {
    check_name(message.name())?;
    message.extension.clear();
    message.extension_range.clear();
    for oneof in &mut message.oneof_decl {
        check_name(oneof.name())?;
        oneof.options = None;
    }
    for field in &mut message.field {
        check_name(field.name())?;
        field.default_value = None;
        if let Some(options) = &mut field.options {
            keep_option(&mut options.uninterpreted_option, "packed");
        }
    }

    let Some(options) = &mut message.options else {
        return Ok(());
    };
    // Registries that print a descriptor as source spell out the entry of a map.
    keep_option(&mut options.uninterpreted_option, "map_entry");
    let is_map_entry = options.map_entry() || !options.uninterpreted_option.is_empty();
    if is_map_entry && !is_valid_map_entry(message) {
        return Err(
            "the entry of a map needs a key that is a string, an integer or a bool, and a value",
        );
    }
    Ok(())
}

/// A descriptor can have names that no source could, and `prost-reflect` panics at some of them.
fn check_name(name: &str) -> Result<(), &'static str> {
    let is_valid = name
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    if name.is_empty() || !is_valid {
        return Err("a name is not an identifier");
    }
    Ok(())
}

/// `prost-reflect` does not check this, and panics when it uses such a map.
fn is_valid_map_entry(message: &DescriptorProto) -> bool {
    let [key, value] = message.field.as_slice() else {
        return false;
    };
    let is_key_type = !matches!(
        key.r#type(),
        Type::Double | Type::Float | Type::Bytes | Type::Message | Type::Group | Type::Enum
    );
    is_key_type
        && key.type_name().is_empty()
        && key.number() == 1
        && value.number() == 2
        && key.label() != Label::Repeated
        && value.label() != Label::Repeated
}

fn keep_option(options: &mut Vec<UninterpretedOption>, wanted: &str) {
    options.retain(|option| match option.name.as_slice() {
        [name] => {
            name.name_part == wanted && !name.is_extension && option.aggregate_value.is_none()
        }
        _ => false,
    });
}

/// Finds a message by its name, with or without the package. Without a name, the file must have only one.
pub(crate) fn find_message(
    file: &FileDescriptor,
    name: Option<&str>,
) -> Result<MessageDescriptor, Mismatch> {
    let pool = file.parent_pool();
    let found = match name {
        Some(name) => pool
            .get_message_by_name(name)
            .or_else(|| pool.get_message_by_name(&format!("{}.{name}", file.package_name()))),
        None if file.messages().len() == 1 => file.messages().next(),
        None => None,
    };
    // Message indexes cannot name a message of an imported file.
    if let Some(message) = found
        && message.parent_file().name() == file.name()
    {
        return Ok(message);
    }

    let choices: Vec<String> = file
        .messages()
        .map(|message| format!("#{}", message.full_name()))
        .collect();
    Err(Mismatch::new(format!(
        "end the format with one of the schema's messages: {}",
        choices.join(", ")
    )))
}

/// Reads the path from the top of the file to a nested message. An empty path means the first message.
pub(crate) fn read_indexes(input: &mut Cursor<'_>) -> Result<Vec<usize>, Mismatch> {
    let invalid = || Mismatch::new("the message indexes are invalid");
    let count = input.read_zigzag()?;
    if !(0..=100).contains(&count) {
        return Err(invalid());
    }

    let mut indexes = Vec::new();
    for _ in 0..count {
        indexes.push(usize::try_from(input.read_zigzag()?).map_err(|_| invalid())?);
    }
    Ok(indexes)
}

pub(crate) fn message_at(
    file: &FileDescriptor,
    indexes: &[usize],
) -> Result<MessageDescriptor, Mismatch> {
    let missing = || Mismatch::new(format!("it has no message at the indexes {indexes:?}"));
    let first = indexes.first().copied().unwrap_or(0);
    let mut message = file.messages().nth(first).ok_or_else(missing)?;
    for index in indexes.iter().skip(1) {
        let nested = message.child_messages().nth(*index);
        message = nested.ok_or_else(missing)?;
    }

    if message.is_map_entry() {
        return Err(missing());
    }
    Ok(message)
}

pub(crate) fn write_indexes(out: &mut Vec<u8>, message: &MessageDescriptor) {
    // A descriptor's path alternates between the number of a list and an index in that list.
    let mut indexes: Vec<i32> = message.path().iter().copied().skip(1).step_by(2).collect();
    if indexes == [0] {
        indexes.clear();
    }

    write_zigzag(out, indexes.len() as i64);
    for index in indexes {
        write_zigzag(out, index.into());
    }
}
