//! Keeps the released Rust types as they are while etcd's API grows.
//!
//! A generated struct has only public fields, so another field would break the programs that build one.

use protox::prost_reflect::prost_types::{DescriptorProto, FileDescriptorSet};

/// Messages that have gained fields, with the number of the last released one. Each keeps its released fields, and
/// gets a twin with all of them, whose name begins with `Full`.
const GROWN_MESSAGES: [(&str, i32); 1] = [("StatusResponse", 10)];

/// Methods that the released traits and clients lack.
const LATER_METHODS: [&str; 1] = ["RangeStream"];

/// The numbers of `message_type` and `service` in a file's descriptor, and of their fields or methods.
const MESSAGES: i32 = 4;
const SERVICES: i32 = 6;
const MEMBERS: i32 = 2;

/// Takes the later fields and methods out of the released items. Comments are found by position, so they move too.
pub(super) fn keep_shapes(files: &mut FileDescriptorSet) {
    for file in &mut files.file {
        let comments = &mut file.source_code_info.get_or_insert_default().location;

        for (name, last) in GROWN_MESSAGES {
            let Some(at) = file.message_type.iter().position(|it| it.name() == name) else {
                continue;
            };
            let (name, twin_at) = (Some(format!("Full{name}")), file.message_type.len() as i32);
            file.message_type.push(DescriptorProto { name, ..file.message_type[at].clone() });
            file.message_type[at].field.retain(|field| field.number() <= last);

            let own = comments.iter().filter(|it| it.path.starts_with(&[MESSAGES, at as i32]));
            let mut copies: Vec<_> = own.cloned().collect();
            for copy in &mut copies {
                copy.path[1] = twin_at;
            }
            comments.extend(copies);
        }

        for (at, service) in (0..).zip(&mut file.service) {
            while let Some(later) =
                service.method.iter().position(|it| LATER_METHODS.contains(&it.name()))
            {
                service.method.remove(later);
                comments.retain(|it| !it.path.starts_with(&[SERVICES, at, MEMBERS, later as i32]));
                for comment in comments.iter_mut() {
                    if let [SERVICES, service, MEMBERS, method, ..] = &mut comment.path[..]
                        && *service == at
                        && *method > later as i32
                    {
                        *method -= 1;
                    }
                }
            }
        }
    }
}
