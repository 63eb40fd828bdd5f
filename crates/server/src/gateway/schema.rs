//! What the gateway knows of a message: its fields with their names and kinds. `cargo xtask codegen` writes the tables,
//! [`crate::pb::schema`].

/// A method of a gRPC service.
#[derive(Debug)]
pub(crate) struct Method {
    /// Its path in HTTP/2.
    pub(crate) path: &'static str,
    pub(crate) request: &'static Message,
    pub(crate) answer: &'static Message,
    pub(crate) streams_requests: bool,
    pub(crate) streams_answers: bool,
}

/// A message. Tables refer to each other, and some to themselves.
#[derive(Debug)]
pub(crate) struct Message {
    pub(crate) name: &'static str,
    pub(crate) fields: &'static [Field],
}

#[derive(Debug)]
pub(crate) struct Field {
    pub(crate) number: u32,
    /// The name in the `.proto` file, which etcd's answers use.
    pub(crate) name: &'static str,
    /// The name in lowerCamelCase, which requests may use as well.
    pub(crate) json_name: &'static str,
    pub(crate) kind: Kind,
    pub(crate) is_list: bool,
    /// Equal for the fields of one `oneof`, of which a message has at most one. Less than the number of fields.
    pub(crate) group: u32,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Kind {
    Int64,
    Uint64,
    Uint32,
    Bool,
    String,
    Bytes,
    /// The names with their numbers.
    Enum(&'static [(&'static str, i32)]),
    Message(&'static Message),
}

impl Message {
    /// The field that a JSON object calls `name`.
    pub(super) fn named(&self, name: &str) -> Option<&'static Field> {
        self.fields.iter().find(|field| field.name == name || field.json_name == name)
    }

    /// Whether the message consists of a single `oneof`.
    pub(super) fn is_choice(&self) -> bool {
        self.fields.len() > 1 && self.fields.iter().all(|field| field.group == self.fields[0].group)
    }

    pub(super) fn numbered(&self, number: u32) -> Option<&'static Field> {
        self.fields.iter().find(|field| field.number == number)
    }
}
