//! Parses the schema language of `crates/protocol/schema/` (see its README.md). Errors name the file and line.

use std::collections::HashMap;

/// An inclusive range of versions; empty if `lo > hi`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Versions {
    /// The first version in the range.
    pub lo: i16,
    /// The last version in the range, or `i16::MAX` if the range is open-ended.
    pub hi: i16,
}

impl Versions {
    /// The range that contains every version of a message.
    pub const ALL: Self = Self { lo: 0, hi: i16::MAX };
    /// The empty range of versions.
    pub const NONE: Self = Self { lo: 1, hi: 0 };

    fn parse(text: &str) -> Option<Self> {
        let range = if let Some(lo) = text.strip_suffix('+') {
            Self { lo: lo.parse().ok()?, hi: i16::MAX }
        } else if let Some((lo, hi)) = text.split_once('-') {
            Self { lo: lo.parse().ok()?, hi: hi.parse().ok()? }
        } else {
            let only = text.parse().ok()?;
            Self { lo: only, hi: only }
        };
        (range.lo >= 0).then_some(range)
    }

    /// Whether `version` is in the range.
    pub fn contains(self, version: i16) -> bool {
        self.lo <= version && version <= self.hi
    }

    /// Whether all of `other` is in the range.
    pub fn covers(self, other: Self) -> bool {
        other.lo > other.hi || (self.lo <= other.lo && other.hi <= self.hi)
    }

    /// Returns the range of versions that are in both `self` and `other`.
    pub fn intersect(self, other: Self) -> Self {
        Self { lo: self.lo.max(other.lo), hi: self.hi.min(other.hi) }
    }

    /// Whether no version is in the range.
    pub fn is_empty(self) -> bool {
        self.lo > self.hi
    }
}

/// The type of a field, or of the elements of a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Base {
    Bool,
    Int8,
    Int16,
    Uint16,
    Uint32,
    Int32,
    Int64,
    Float64,
    String,
    Bytes,
    Uuid,
    ErrorCode,
    /// A field of a struct type, identified by its index in [`Message::structs`].
    Struct(usize),
}

/// One field of a struct in the message schema.
#[derive(Debug, Clone)]
pub struct Field {
    /// The field's name in snake case.
    pub name: String,
    /// The type of the field, or of its elements if it is a list.
    pub base: Base,
    /// Whether the field is a list.
    pub is_list: bool,
    /// The message versions that include this field.
    pub versions: Versions,
    /// The versions in which the field may be null.
    pub nullable: Versions,
    /// The field's explicit default value, as written in the schema.
    pub default: Option<String>,
    /// Whether the field's value is silently dropped when the message is encoded in a version that lacks the field.
    pub ignorable: bool,
    /// The tag number of a tagged field.
    pub tag: Option<u32>,
    /// False if the field keeps its classic encoding in flexible versions.
    pub follows_flexible: bool,
}

impl Field {
    /// Whether any version allows null.
    pub fn is_nullable(&self) -> bool {
        !self.nullable.is_empty()
    }
}

/// A struct that a Kafka message schema defines.
#[derive(Debug, Clone)]
pub struct Struct {
    /// The struct's name, which is unique across all files.
    pub name: String,
    /// The fields in wire order. Tagged fields may be anywhere in the list.
    pub fields: Vec<Field>,
}

/// What a message in the protocol schema is used as, such as a request, a response or a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Request,
    Response,
    Data,
    Record,
    Key,
    Value,
}

/// The schema of one message.
#[derive(Debug, Clone)]
pub struct Message {
    /// Whether the message is a request, a response, a record or another kind.
    pub kind: Kind,
    /// The message's API key or record type, if it has one.
    pub key: Option<i16>,
    /// The range of the message's valid versions.
    pub valid: Versions,
    /// The versions in which the message uses the flexible encoding (KIP-482).
    pub flexible: Versions,
    /// The message's structs: first the message itself, then those nested in it.
    pub structs: Vec<Struct>,
}

impl Message {
    /// The message's name, which is that of its first struct.
    pub fn name(&self) -> &str {
        &self.structs[0].name
    }
}

/// The messages that go into one generated file.
#[derive(Debug, Clone)]
pub struct SchemaFile {
    /// The name of the Rust module that is generated from this schema file.
    pub module: String,
    /// The first line of the module's documentation.
    pub doc: String,
    /// The name of the generated enum that has a variant for each of the module's records, if the module has such an enum.
    pub record_enum: Option<String>,
    /// The module's messages, in schema order.
    pub messages: Vec<Message>,
}

/// A mistake in a schema, with file and line.
pub type Error = String;

/// Parses one `.schema` file.
pub fn parse(file: &str, text: &str) -> Result<Vec<SchemaFile>, Error> {
    let doc = text.lines().next().unwrap_or_default().trim_start_matches('#').trim().to_owned();
    let mut schemas: Vec<SchemaFile> = Vec::new();
    let mut api = None;
    // A stack of the structs being parsed, from the message inwards, each as the indentation of its fields and its index.
    let mut open: Vec<(usize, usize)> = Vec::new();
    for (number, line) in text.lines().enumerate() {
        let fail = |what: &str| format!("{file}:{}: {what}: {line:?}", number + 1);
        let words: Vec<&str> = line.split_whitespace().collect();
        let indent = line.len() - line.trim_start().len();
        if words.is_empty() || words[0].starts_with('#') {
            continue;
        }
        if indent == 0 {
            match words.as_slice() {
                ["api", key, name] => {
                    let key: i16 = key.parse().map_err(|_| fail("bad api key"))?;
                    api = Some(key);
                    schemas.push(SchemaFile {
                        module: format!("k{key:02}_{}", snake(name)),
                        doc: format!("{name}, api key {key}."),
                        record_enum: None,
                        messages: Vec::new(),
                    });
                }
                ["module", name] => schemas.push(SchemaFile {
                    module: (*name).to_owned(),
                    doc: doc.clone(),
                    record_enum: None,
                    messages: Vec::new(),
                }),
                ["enum", name] => {
                    schemas.last_mut().ok_or_else(|| fail("no module"))?.record_enum =
                        Some((*name).to_owned());
                }
                _ => {
                    let message = parse_head(&words, api).ok_or_else(|| fail("not a message"))?;
                    schemas.last_mut().ok_or_else(|| fail("no module"))?.messages.push(message);
                    open = vec![(2, 0)];
                }
            }
            continue;
        }
        let message =
            schemas.last_mut().and_then(|r| r.messages.last_mut()).ok_or_else(|| fail("no message"))?;
        while open.last().is_some_and(|(at, _)| *at > indent) {
            open.pop();
        }
        let at = open.last().filter(|(at, _)| *at == indent).ok_or_else(|| fail("bad indent"))?.1;
        let (field, opened) = parse_field(&words, message).map_err(|what| fail(&what))?;
        message.structs[at].fields.push(field);
        if let Some(index) = opened {
            open.push((indent + 2, index));
        }
    }
    for schema in &schemas {
        for message in &schema.messages {
            for part in &message.structs[1..] {
                if part.fields.is_empty() {
                    return Err(format!("{file}: struct {} has no fields", part.name));
                }
            }
        }
    }
    Ok(schemas)
}

/// Fails if two structs in the message schemas have the same name.
pub fn check_names(schemas: &[SchemaFile]) -> Result<(), Error> {
    let mut seen: HashMap<&str, &str> = HashMap::new();
    for file in schemas {
        for part in file.messages.iter().flat_map(|m| &m.structs) {
            if let Some(first) = seen.insert(&part.name, &file.module) {
                return Err(format!("{} is defined in {first} and in {}", part.name, file.module));
            }
        }
    }
    Ok(())
}

fn parse_head(words: &[&str], api: Option<i16>) -> Option<Message> {
    let kind = match words[0] {
        "request" => Kind::Request,
        "response" => Kind::Response,
        "data" => Kind::Data,
        "record" => Kind::Record,
        "key" => Kind::Key,
        "value" => Kind::Value,
        _ => return None,
    };
    let mut rest = &words[1..];
    let key = match kind {
        Kind::Request | Kind::Response => Some(api?),
        Kind::Data => None,
        _ => {
            let key = rest.first()?.parse().ok()?;
            rest = &rest[1..];
            Some(key)
        }
    };
    let (name, valid, flexible) = match rest {
        [name, valid] => (name, valid, Versions::NONE),
        [name, valid, "flexible", from] => (name, valid, Versions::parse(from)?),
        _ => return None,
    };
    let root = Struct { name: (*name).to_owned(), fields: Vec::new() };
    Some(Message { kind, key, valid: Versions::parse(valid)?, flexible, structs: vec![root] })
}

/// Parses a field of a message schema. If the field introduces a struct, that struct's index is returned too.
fn parse_field(words: &[&str], message: &mut Message) -> Result<(Field, Option<usize>), String> {
    let [name, kind, rest @ ..] = words else { return Err("a field needs a name and a type".into()) };
    let (is_list, base_name) = match kind.strip_prefix("[]") {
        Some(element) => (true, element),
        None => (false, *kind),
    };
    let mut opened = None;
    let base = match base_name {
        "bool" => Base::Bool,
        "int8" => Base::Int8,
        "int16" => Base::Int16,
        "uint16" => Base::Uint16,
        "uint32" => Base::Uint32,
        "int32" => Base::Int32,
        "int64" => Base::Int64,
        "float64" => Base::Float64,
        "string" => Base::String,
        "bytes" | "records" => Base::Bytes,
        "uuid" => Base::Uuid,
        "error_code" => Base::ErrorCode,
        name if name.starts_with(|c: char| c.is_ascii_uppercase()) => {
            let known = message.structs.iter().position(|s| s.name == name);
            Base::Struct(known.unwrap_or_else(|| {
                message.structs.push(Struct { name: name.to_owned(), fields: Vec::new() });
                opened = Some(message.structs.len() - 1);
                message.structs.len() - 1
            }))
        }
        _ => return Err(format!("unknown type {base_name}")),
    };
    let mut field = Field {
        name: (*name).to_owned(),
        base,
        is_list,
        versions: Versions::ALL,
        nullable: Versions::NONE,
        default: None,
        ignorable: false,
        tag: None,
        follows_flexible: true,
    };
    for word in rest {
        if let Some(versions) = Versions::parse(word) {
            field.versions = versions;
        } else if *word == "null" {
            field.nullable = Versions::ALL;
        } else if let Some(versions) = word.strip_prefix("null:").and_then(Versions::parse) {
            field.nullable = versions;
        } else if let Some(value) = word.strip_prefix('=') {
            field.default = Some(value.to_owned());
        } else if *word == "ignorable" {
            field.ignorable = true;
        } else if let Some(tag) = word.strip_prefix("tag:").and_then(|t| t.parse().ok()) {
            field.tag = Some(tag);
        } else if *word == "flexible:none" {
            field.follows_flexible = false;
        } else {
            return Err(format!("unknown attribute {word}"));
        }
    }
    let present = field.versions.intersect(message.valid);
    if present.is_empty() {
        return Err("in no version".into());
    }
    if field.tag.is_some() && !message.flexible.covers(present) {
        return Err("tagged in a version that is not flexible".into());
    }
    if matches!(base, Base::Struct(_)) && !is_list && field.is_nullable() && !field.nullable.covers(present) {
        return Err("a nullable struct is nullable in all of its versions".into());
    }
    Ok((field, opened))
}

/// Converts a name to snake case, such as `ListOffsets` to `list_offsets`.
pub fn snake(name: &str) -> String {
    let mut out = String::new();
    for c in name.chars() {
        if c.is_ascii_uppercase() && !out.is_empty() {
            out.push('_');
        }
        out.push(c.to_ascii_lowercase());
    }
    out
}
