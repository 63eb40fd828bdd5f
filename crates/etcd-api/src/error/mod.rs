//! The errors that clients get, with etcd's texts and codes.

mod node;

mod token;
pub(crate) use token::TokenFault;

use std::{error::Error as _, sync::Arc};

use oarlock_grpc::{JobError, LimitWarning};
use oarlock_kv::{ReadError, Refusal, Rejection, auth::AuthError};
use oarlock_membership::ChangeError;
use oarlock_raftnode::error::LevelError;
use tonic::{Code, Status};

/// Why a request failed.
///
/// Texts and codes are those of etcd's `api/v3/v3rpc/rpctypes/error.go`, because clients compare them. Errors that etcd
/// does not have begin with `oarlock:`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Error {
    /// The key-value state refused the request.
    #[error(transparent)]
    Rejected(#[from] Refusal),
    /// The users refused the caller, or a change of users and roles.
    #[error(transparent)]
    Auth(#[from] AuthError),
    /// The token is unknown or has ended. The client has to log in again.
    #[error("etcdserver: invalid auth token")]
    InvalidToken(TokenFault),
    /// The name or the password of a login is wrong.
    #[error("etcdserver: authentication failed, invalid user ID or password")]
    AuthFailed,
    /// A login of a user that only a certificate can name.
    #[error("auth: authentication failed, password was given for no password user")]
    NoPasswordUser,
    /// A new password is longer than bcrypt reads.
    #[error("bcrypt: password length exceeds 72 bytes")]
    PasswordTooLong,
    /// A grant has no permission, or one of an unknown type.
    #[error("etcdserver: permission not given")]
    PermissionNotGiven,
    /// This member has only the public key for JWTs.
    #[error("auth: token signing attempted with verify-only key")]
    VerifyOnly,
    /// The system gives no random numbers for this step, or its library fails otherwise. Nothing was done.
    #[error("oarlock: cannot {0}")]
    Crypto(&'static str),
    /// A long read did not reach its end. The client has to read again.
    #[error(transparent)]
    ReadAgain(ReadError),
    /// The request is larger than the server accepts.
    #[error("etcdserver: request is too large")]
    TooLarge,
    /// The answer would be larger than clients accept. Nothing was done.
    #[error("grpc: trying to send message larger than max ({bytes} vs. {max})")]
    AnswerTooLarge {
        /// The size of the answer in bytes, as far as it was measured.
        bytes: usize,
        /// The limit in bytes.
        max: usize,
    },
    /// The answer to a write cannot be made.
    #[error(
        "oarlock: the write took effect at revision {revision}{branch}, but its answer is left out: {cause}"
    )]
    AnswerLost {
        revision: i64,
        /// Says so if the comparisons of a transaction failed.
        branch: &'static str,
        cause: String,
    },
    /// The server is overloaded. Nothing was done.
    #[error("etcdserver: too many requests")]
    TooManyRequests,
    /// Keys and values exceed the quota.
    #[error("etcdserver: mvcc: database space exceeded")]
    NoSpace,
    /// The disk of this member or of the leader is nearly full. Another member may take the request.
    #[error(
        "oarlock: the disk is nearly full: try another member, and free some space; or file descriptors have run \
         out: raise their limit"
    )]
    DiskFull,
    /// This member is in quarantine, or is full while the others are not. The request had no effect.
    #[error("oarlock: this member cannot follow its cluster: try another member")]
    CannotFollow,
    /// This member would deny the request, and may lack the grant or the login that allows it. Nothing was done.
    #[error(
        "oarlock: this member is behind its cluster, and cannot tell whether the request is allowed: try again, or \
         try another member"
    )]
    RightsUnknown,
    /// The system gives this member no thread for the request. Nothing was done.
    #[error("oarlock: this member cannot start a thread: try again, or raise its limit of threads")]
    NoThread,
    /// The files of the only voter were deleted. The request had no effect.
    #[error(
        "oarlock: this member's data directory was deleted, so it refuses writes: do not stop it before you have saved \
         a backup; its log has the commands"
    )]
    DataDeleted,
    /// No leader has confirmed that a backup would have every acknowledged write.
    #[error(
        "oarlock: no leader confirms that this member has every acknowledged write: save the backup from another \
         member, or try again"
    )]
    BackupUnconfirmed,
    /// The member has not caught up since its start, so its backup may have outdated users.
    #[error(
        "oarlock: this member has not reached a leader since its start, so its users may be out of date: start the \
         other members, or stop this one and run `oarlock snapshot export FILE --data-dir DIR`"
    )]
    BackupBeforeCatchUp,
    /// The lease would last longer than etcd allows.
    #[error("etcdserver: too large lease TTL")]
    LeaseTooLong,
    /// There is no leader. Nothing was done.
    #[error("etcdserver: no leader")]
    NoLeader,
    /// Only the leader can do this.
    #[error("etcdserver: not leader")]
    NotLeader,
    /// The leader changed before the request was accepted. Nothing was done.
    #[error("etcdserver: leader changed")]
    LeaderChanged,
    /// There was no answer in time. A write may have been done, or may still be done.
    #[error("etcdserver: request timed out")]
    TimedOut,
    /// The new leader did not take over in time.
    #[error("etcdserver: request timed out, leader transfer took too long")]
    TransferTimedOut,
    /// The member is stopping. Nothing was done.
    #[error("etcdserver: server stopped")]
    Stopped,
    /// The new leader must be a voter.
    #[error("etcdserver: bad leader transferee")]
    BadTransferee,
    /// A learner does not serve this request.
    #[error("etcdserver: rpc not supported for learner")]
    NotSupportedForLearner,
    /// A member with this id exists.
    #[error("etcdserver: member ID already exist")]
    MemberExists,
    /// No member has this id.
    #[error("etcdserver: member not found")]
    MemberNotFound,
    /// Another member has these peer URLs.
    #[error("etcdserver: Peer URLs already exists")]
    PeerUrlExists,
    /// The peer URLs are malformed.
    #[error("etcdserver: given member URLs are invalid")]
    BadUrls,
    /// A member would have more peer URLs than the limit.
    #[error(
        "oarlock: a member can have at most {max} peer URLs: give one for each network that it is in"
    )]
    TooManyUrls {
        /// The limit.
        max: usize,
    },
    /// The change would leave fewer started members than a quorum.
    #[error("etcdserver: re-configuration failed due to not enough started members")]
    NotEnoughStarted,
    /// The change would leave fewer connected members than a quorum.
    #[error("etcdserver: unhealthy cluster")]
    Unhealthy,
    /// The member is a voter already.
    #[error("etcdserver: can only promote a learner member")]
    NotLearner,
    /// The learner has not caught up.
    #[error("etcdserver: can only promote a learner member which is in sync with leader")]
    LearnerNotReady,
    /// The cluster has its limit of learners.
    #[error("etcdserver: too many learner members in cluster")]
    TooManyLearners,
    /// Another change of the membership is in progress. Nothing was done.
    #[error("oarlock: another membership change is in progress, try again when it is done")]
    ChangePending,
    /// This member's log lost entries that it had acknowledged. The member must be removed and added again.
    #[error("etcdserver: corrupt cluster")]
    Corrupt,
    /// The cluster is not at the level that the request needs. Nothing was done.
    #[error("oarlock: {0}")]
    Level(LevelError),
    /// A command got a reply of another kind. This is a bug.
    #[error("oarlock: the answer does not fit")]
    WrongReply,
    /// The members refused a change of the membership, for a reason that etcd does not have.
    #[error("oarlock: {0}")]
    Membership(ChangeError),
    /// A refusal whose reason arrives as text: that of raft, or of a watch.
    #[error("oarlock: {0}")]
    Refused(String),
}

impl Error {
    /// Names in the log the limit that the request has exceeded, if that is the reason.
    pub(crate) fn log_limit(&self) {
        static SIZE: LimitWarning = LimitWarning::new();
        static OPERATIONS: LimitWarning = LimitWarning::new();
        static DEPTH: LimitWarning = LimitWarning::new();
        static COST: LimitWarning = LimitWarning::new();
        let (warning, limit) = match self {
            Self::TooLarge => (&SIZE, "--max-request-bytes"),
            Self::Rejected(Refusal::TooManyOps) => (&OPERATIONS, "--max-txn-ops"),
            Self::Rejected(Refusal::TooDeep) => (&DEPTH, "the limit for the depth of transactions"),
            Self::Rejected(Refusal::TooCostly) => {
                (&COST, "the limit for the keys that a transaction compares and deletes")
            }
            _ => return,
        };
        warning.log(format_args!("refused a request beyond {limit}"));
    }

    /// The status with this error's text and `code`. An error on which the server acts later stays in it as its source.
    pub(crate) fn into_status(self, code: Code) -> Status {
        let mut status = Status::new(code, self.to_string());
        if matches!(self, Self::NotSupportedForLearner | Self::Stopped) {
            status.set_source(Arc::new(self));
        }
        status
    }

    /// The error that [`into_status`](Self::into_status) has kept in `status`.
    pub(crate) fn kept_in(status: &Status) -> Option<&Self> {
        status.source()?.downcast_ref()
    }

    /// The gRPC code.
    pub(crate) fn code(&self) -> Code {
        match self {
            Self::Rejected(refusal) => code(*refusal),
            Self::Auth(error) => auth_code(*error),
            Self::InvalidToken(_) => Code::Unauthenticated,
            // etcd has no code for these.
            Self::NoPasswordUser | Self::PasswordTooLong | Self::VerifyOnly => Code::Unknown,
            Self::Crypto(_) => Code::Internal,
            Self::TooManyUrls { .. } => Code::InvalidArgument,
            Self::TooLarge | Self::BadUrls | Self::AuthFailed | Self::PermissionNotGiven => {
                Code::InvalidArgument
            }
            Self::TooManyRequests
            | Self::NoSpace
            | Self::AnswerTooLarge { .. }
            | Self::AnswerLost { .. } => Code::ResourceExhausted,
            Self::ReadAgain(_)
            | Self::NoLeader
            | Self::LeaderChanged
            | Self::TimedOut
            | Self::Stopped
            | Self::Unhealthy
            | Self::DiskFull
            | Self::CannotFollow
            | Self::RightsUnknown
            | Self::NoThread
            | Self::ChangePending
            | Self::Level(_) => Code::Unavailable,

            Self::MemberNotFound => Code::NotFound,
            Self::LeaseTooLong => Code::OutOfRange,
            Self::Corrupt => Code::DataLoss,
            // As in etcd. With `Unavailable`, its clients would try again, and interrupt writes again.
            Self::TransferTimedOut => Code::Unknown,
            Self::NotLeader
            | Self::DataDeleted
            | Self::BackupUnconfirmed
            | Self::BackupBeforeCatchUp
            | Self::NotSupportedForLearner
            | Self::BadTransferee
            | Self::MemberExists
            | Self::PeerUrlExists
            | Self::NotEnoughStarted
            | Self::NotLearner
            | Self::LearnerNotReady
            | Self::TooManyLearners
            | Self::WrongReply
            | Self::Membership(_)
            | Self::Refused(_) => Code::FailedPrecondition,
        }
    }
}

/// The gRPC code of a refusal.
fn code(refusal: Refusal) -> Code {
    match refusal {
        Refusal::EmptyKey
        | Refusal::KeyNotFound
        | Refusal::ValueProvided
        | Refusal::LeaseProvided
        | Refusal::TooManyOps
        | Refusal::TooDeep
        | Refusal::TooCostly
        | Refusal::DuplicateKey
        | Refusal::InvalidSortOption => Code::InvalidArgument,
        Refusal::LeaseNotFound => Code::NotFound,
        Refusal::LeaseExists => Code::FailedPrecondition,
        Refusal::Compacted | Refusal::FutureRevision => Code::OutOfRange,
        Refusal::NoSpace => Code::ResourceExhausted,
        Refusal::Corrupt => Code::DataLoss,
        Refusal::LevelTooLow | Refusal::OtherTerm => Code::Unavailable,
        _ => Code::Internal, // no request leads to others
    }
}

/// The gRPC code of a refusal by the users.
fn auth_code(error: AuthError) -> Code {
    match error {
        AuthError::PermissionDenied => Code::PermissionDenied,
        AuthError::UserEmpty
        | AuthError::RoleEmpty
        | AuthError::OldRevision
        | AuthError::InvalidManagement => Code::InvalidArgument,
        _ => Code::FailedPrecondition,
    }
}

impl From<JobError> for Error {
    fn from(error: JobError) -> Self {
        match error {
            JobError::NoThread(_) => Self::NoThread,
            JobError::Panicked => Self::Refused(error.to_string()),
        }
    }
}

impl From<Rejection> for Error {
    fn from(rejection: Rejection) -> Self {
        match rejection {
            Rejection::Refused(refusal) => refusal.into(),
            Rejection::Denied(error) => error.into(),
            other => Self::Refused(other.to_string()),
        }
    }
}

impl From<ReadError> for Error {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Refused(refusal) => refusal.into(),
            other => Self::ReadAgain(other),
        }
    }
}

/// etcd's errors for a change that every member refused when it was applied.
impl From<ChangeError> for Error {
    fn from(error: ChangeError) -> Self {
        match error {
            ChangeError::Exists { .. } => Self::MemberExists,
            ChangeError::UrlInUse { .. } => Self::PeerUrlExists,
            ChangeError::TooManyLearners { .. } => Self::TooManyLearners,
            ChangeError::Unknown { .. } | ChangeError::Removed { .. } => Self::MemberNotFound,
            ChangeError::NotLearner { .. } => Self::NotLearner,
            ChangeError::LastVoter { .. } => Self::NotEnoughStarted,
            other => Self::Membership(other),
        }
    }
}

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        error.log_limit(); // the refusals of all paths pass here
        let code = error.code();
        error.into_status(code)
    }
}
