//! The methods and messages as static tables, for translations between protobuf and JSON.

#[rustfmt::skip]
#[path = "generated/schema.rs"]
mod tables;

pub use tables::METHODS;

/// A method of a gRPC service.
#[derive(Debug)]
#[non_exhaustive]
pub struct Method {
    /// Its path in HTTP/2.
    pub path: &'static str,
    /// The message that the client sends.
    pub request: &'static Message,
    /// The message that the server sends.
    pub answer: &'static Message,
    /// Whether the client sends a stream of messages.
    pub streams_requests: bool,
    /// Whether the server sends a stream of messages.
    pub streams_answers: bool,
}

/// A message. Tables refer to each other, and some to themselves.
#[derive(Debug)]
#[non_exhaustive]
pub struct Message {
    /// The full name, with the protobuf package.
    pub name: &'static str,
    /// The fields, in the order of the `.proto` file.
    pub fields: &'static [Field],
}

/// A field of a message.
#[derive(Debug)]
#[non_exhaustive]
pub struct Field {
    /// The tag on the wire.
    pub number: u32,
    /// The name in the `.proto` file, which etcd's answers use.
    pub name: &'static str,
    /// The name in lowerCamelCase, which requests may use as well.
    pub json_name: &'static str,
    /// The type of a value.
    pub kind: Kind,
    /// Whether the field is `repeated`.
    pub is_list: bool,
    /// Equal for the fields of one `oneof`, of which a message has at most one. Less than the number of fields.
    pub group: u32,
}

/// The protobuf type of a field.
#[derive(Clone, Copy, Debug)]
pub enum Kind {
    /// Protobuf's `int64`.
    Int64,
    /// Protobuf's `uint64`.
    Uint64,
    /// Protobuf's `uint32`.
    Uint32,
    /// Protobuf's `bool`.
    Bool,
    /// Protobuf's `string`.
    String,
    /// Protobuf's `bytes`.
    Bytes,
    /// The names with their numbers.
    Enum(&'static [(&'static str, i32)]),
    /// A nested message.
    Message(&'static Message),
}

impl Message {
    /// The field that a JSON object calls `name`.
    #[must_use]
    pub fn named(&self, name: &str) -> Option<&'static Field> {
        self.fields.iter().find(|field| field.name == name || field.json_name == name)
    }

    /// Whether the message consists of a single `oneof`.
    #[must_use]
    pub fn is_choice(&self) -> bool {
        self.fields.len() > 1 && self.fields.iter().all(|field| field.group == self.fields[0].group)
    }

    /// The field with this tag.
    #[must_use]
    pub fn numbered(&self, number: u32) -> Option<&'static Field> {
        self.fields.iter().find(|field| field.number == number)
    }
}
