//! Encodes commands as the entries of a log, and decodes them. This module does not know how the log stores or
//! replicates entries.

use bytes::Bytes;
use oarlock_auth::{Change, DecodeError, Identity, PasswordHash};
use prost::Message;

use self::depth::is_too_deep;
use crate::{
    Checkpoint, Level, Refusal,
    pb::{Command, Envelope, command::Op},
};

pub use crate::store::judge::{Action, Entry};

pub(crate) mod check;
mod depth;

/// Why an entry is not a command that this version knows. The store's owner has to stop: skipping the entry would make
/// this copy differ from the others.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum CommandError {
    /// The entry cannot be decoded: the log is damaged, or belongs to another program.
    #[error("the entry does not hold a command: {0}")]
    Malformed(#[from] prost::DecodeError),
    /// The command is of a kind that a newer version has introduced. Run that version.
    #[error("the entry holds a command of a kind that this version does not know")]
    UnknownKind,
    /// The change of users and roles is damaged, or from a newer version.
    #[error(transparent)]
    Users(#[from] DecodeError),
}

crate::chain::debug_as_message!(CommandError);

/// The fields of an entry of which one stands in place of [`Command::op`], whose released variants cannot grow.
#[derive(Message)]
#[prost(skip_debug)]
struct LaterFields {
    #[prost(bytes = "bytes", optional, tag = "8")]
    change: Option<Bytes>,
    #[prost(message, optional, tag = "9")]
    checkpoint: Option<Checkpoint>,
}

impl LaterFields {
    fn join(&self, envelope: &Envelope) -> Bytes {
        [self.encode_to_vec(), envelope.encode_to_vec()].concat().into()
    }
}

/// Encodes `checkpoint` with its envelope.
pub(crate) fn join_checkpoint(checkpoint: Checkpoint, envelope: &Envelope) -> Bytes {
    LaterFields { change: None, checkpoint: Some(checkpoint) }.join(envelope)
}

impl Entry {
    /// Encodes the entry. For a command of an anonymous caller, the bytes equal those of [`encode`].
    ///
    /// # Errors
    /// As for [`encode`].
    pub fn encode(self) -> Result<Bytes, Refusal> {
        let envelope = envelope_of(&self.caller);
        match self.action {
            Action::Op(op) => encode_in(op, &envelope),
            Action::Users(change) => {
                let change = Some(change.encode().into());
                Ok(LaterFields { change, checkpoint: None }.join(&envelope))
            }
            Action::Checkpoint(checkpoint) => Ok(join_checkpoint(checkpoint, &envelope)),
        }
    }

    /// Decodes `entry` with its caller, and otherwise as [`decode`] does.
    ///
    /// # Errors
    /// [`CommandError`], for bytes that no version up to this one wrote.
    pub fn decode(
        entry: Bytes,
        level: Level,
        term: u64,
    ) -> Result<Result<Self, Refusal>, CommandError> {
        let action = match read(entry.clone())? {
            Ok(action) => action,
            Err(refusal) => return Ok(Err(refusal)),
        };

        let mut caller = Identity::Anonymous;
        if level > Level::NoHistory {
            let Envelope { user, users_revision, only_in_term: only } = Envelope::decode(entry)?;
            if only != 0 && only != term {
                return Ok(Err(Refusal::OtherTerm));
            }
            caller = Identity::from_parts(&user, users_revision);
        }
        Ok(Ok(Self { caller, action }))
    }
}

/// The envelope that names `caller`.
pub(crate) fn envelope_of(caller: &Identity) -> Envelope {
    let (user, users_revision) = caller.parts();
    Envelope { user: user.to_owned(), users_revision, only_in_term: 0 }
}

/// Encodes `op`. For a transaction, the only kind that nests, it checks that [`decode`] can read the entry. An
/// unreadable entry in the log would end every member, and would do so again at each start.
///
/// # Errors
/// [`Refusal::TooDeep`], for transactions that are nested more than 48 levels below the outermost one.
pub fn encode(op: Op) -> Result<Bytes, Refusal> {
    encode_in(op, &Envelope::default())
}

/// As [`encode`], with an envelope. The envelope must be empty unless the store is at [`Level::History`].
///
/// # Errors
/// As for [`encode`].
pub fn encode_in(op: Op, envelope: &Envelope) -> Result<Bytes, Refusal> {
    let can_nest = matches!(op, Op::Txn(_));
    let entry = join(op, envelope);
    if !can_nest {
        return Ok(entry);
    }
    match read(entry.clone()) {
        Ok(Ok(_)) => Ok(entry),
        _ => Err(Refusal::TooDeep),
    }
}

/// Encodes `op` with its envelope, without checking that the entry can be decoded.
pub(crate) fn join(op: Op, envelope: &Envelope) -> Bytes {
    let command = Command { op: Some(op) };
    let mut entry = Vec::with_capacity(command.encoded_len() + envelope.encoded_len());
    command.encode_raw(&mut entry);
    envelope.encode_raw(&mut entry); // protobuf reads messages in a row as one
    entry.into()
}

/// Decodes `entry`, which was appended in `term` to the log of a store at `level`. A refusal is the entry's outcome on
/// every copy of the store: [`Refusal::OtherTerm`] for a command that is bound to another term
/// ([`Lessor::revocation`](crate::Lessor::revocation)), or [`Refusal::TooDeep`] for a command that is nested
/// too deeply to be decoded.
///
/// # Errors
/// [`CommandError`], for bytes that no version up to this one wrote, and for a change of users or a checkpoint: a log
/// that has those needs [`Entry::decode`].
pub fn decode(entry: Bytes, level: Level, term: u64) -> Result<Result<Op, Refusal>, CommandError> {
    match Entry::decode(entry, level, term)?.map(|entry| entry.action) {
        Ok(Action::Op(op)) => Ok(Ok(op)),
        Ok(Action::Users(_) | Action::Checkpoint(_)) => Err(CommandError::UnknownKind),
        Err(refusal) => Ok(Err(refusal)),
    }
}

/// The action in `entry`, whatever its envelope says.
fn read(entry: Bytes) -> Result<Result<Action, Refusal>, CommandError> {
    if is_too_deep(&entry) {
        return Ok(Err(Refusal::TooDeep));
    }
    if let Some(op) = Command::decode(entry.clone())?.op {
        return Ok(Ok(Action::Op(op)));
    }
    let LaterFields { change, checkpoint } = LaterFields::decode(entry)?;
    Ok(Ok(match change {
        Some(change) => Action::Users(Change::decode(&change)?),
        None => Action::Checkpoint(checkpoint.ok_or(CommandError::UnknownKind)?),
    }))
}

/// Describes the action in `entry` and its user in a few words, for people to read. Keys are shown, but values and
/// hashes are not.
#[must_use]
pub fn describe(entry: Bytes) -> String {
    let action = match read(entry.clone()) {
        Ok(Ok(Action::Op(op))) => describe_op(op),
        Ok(Ok(Action::Users(change))) => change.to_string(),
        Ok(Ok(Action::Checkpoint(checkpoint))) => checkpoint.to_string(),
        Ok(Err(refusal)) => return refusal.to_string(),
        Err(error) => return error.to_string(),
    };
    match Envelope::decode(entry) {
        Ok(Envelope { user, .. }) if !user.is_empty() => format!("{action}, by user {user:?}"),
        _ => action,
    }
}

/// Returns `entry` with each byte of a password hash or token hash replaced by `*`. Call it before showing the bytes.
#[must_use]
pub fn redact(entry: Bytes) -> Bytes {
    let Ok(Ok(mut decoded)) = Entry::decode(entry.clone(), Level::Users, 0) else { return entry };
    match &mut decoded.action {
        Action::Users(
            Change::AddUser { password: Some(password), .. }
            | Change::ChangePassword { password, .. },
        ) => {
            *password = PasswordHash::new(&vec![b'*'; password.expose().len()]);
        }
        Action::Users(Change::Login { token, .. }) => token.0.fill(b'*'),
        _ => return entry,
    }
    decoded.encode().unwrap_or_default()
}

fn describe_op(op: Op) -> String {
    match op {
        Op::Put(put) => format!("put {}, {} bytes", quoted(&put.key), put.value.len()),
        Op::DeleteRange(delete) if delete.range_end.is_empty() => {
            format!("delete {}", quoted(&delete.key))
        }
        Op::DeleteRange(delete) => {
            format!("delete {} to {}", quoted(&delete.key), quoted(&delete.range_end))
        }
        Op::Txn(txn) => format!(
            "txn, {} compares, {} operations if they hold, {} if not",
            txn.compare.len(),
            txn.success.len(),
            txn.failure.len()
        ),
        Op::Compaction(compaction) => format!("compact before revision {}", compaction.revision),
        Op::Grant(grant) => format!("grant lease {} for {} seconds", grant.id, grant.ttl),
        Op::Revoke(revoke) => format!("revoke lease {}", revoke.id),
        Op::Alarm(change) => {
            let alarm = change.alarm.unwrap_or_default();
            let verb = if change.raised { "raise" } else { "clear" };
            format!("{verb} alarm {} of member {:x}", alarm.alarm().as_str_name(), alarm.member_id)
        }
    }
}

fn quoted(key: &[u8]) -> String {
    format!("{:?}", String::from_utf8_lossy(key))
}
