//! Changes of users, roles and rights: which entries hold one, and their lines in the log.

use oarlock_kv::{
    Level,
    auth::{Change, Identity},
    command::{Action, Entry},
};

/// The first byte of a command with a change of users: protobuf's key of field 8, which has a length.
const FIRST_BYTE: u8 = 8 << 3 | 2;

/// Whether `command` changes users, roles or rights. Pass this to the node's `Config::sync_commits_of`, so that no
/// restart goes back behind such a change. It looks at one byte of other commands.
pub fn changes_users(command: &[u8]) -> bool {
    if command.first() != Some(&FIRST_BYTE) {
        return false;
    }

    let any_term = 0;
    let decoded = Entry::decode(command.to_vec().into(), Level::Users, any_term);
    !matches!(decoded, Ok(Ok(Entry { action: Action::Users(Change::Login { .. }), .. })))
}

/// Logs a change that has taken effect at the entry `index`.
pub(crate) fn log_change(index: u64, caller: &Identity, change: &Change) {
    let caller = match caller {
        Identity::Anonymous => "a client without a login".to_owned(),
        caller => format!("user {:?}", caller.parts().0),
    };
    log::info!(target: "oarlock_server::api::users", "{caller} changed the users at entry {index}: {change}");
}

#[cfg(test)]
mod tests {
    use oarlock_kv::{
        auth::TokenHash,
        pb::{PutRequest, command::Op},
    };

    use super::*;

    #[test]
    fn every_change_counts_but_a_login() {
        let login = Change::Login { token: TokenHash([1; 32]), issued: 1 };
        for caller in [Identity::Anonymous, Identity::from_parts("root", 3)] {
            for (action, expected) in [
                (Action::Users(Change::Enable), true),
                (Action::Users(Change::DeleteUser { user: "u".into() }), true),
                (Action::Users(login.clone()), false),
                (Action::Op(Op::Put(PutRequest::default())), false),
            ] {
                let entry = Entry { caller: caller.clone(), action }.encode().expect("a command");
                assert_eq!(changes_users(&entry), expected, "{entry:?}");
            }
        }
    }
}
