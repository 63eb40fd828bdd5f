//! The causes behind etcd's one error for tokens.

/// Why a token is refused. Only the log says so: the client gets etcd's one text. No text quotes the token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TokenFault {
    #[error(
        "this member does not know the token: it has expired (--auth-token-ttl), or is from before the member's start, \
         or from another cluster; if it is new, the members' clocks differ: synchronize them"
    )]
    Unknown,
    #[error("the token's user was deleted or has another password, or users were disabled since")]
    Revoked,
    #[error(
        "the token is a JWT, and this member takes simple ones: give all members the same --auth-token"
    )]
    UnexpectedJwt,
    #[error(
        "the token is not a JWT: the client sends something else than the token of its login, or members differ in \
         --auth-token"
    )]
    NoJwt,
    #[error(
        "the token's header does not fit this member's sign-method: give all members the same --auth-token"
    )]
    OtherMethod,
    #[error("the token's signature does not fit this member's key: give all members the same keys")]
    Signature,
    #[error("the token lacks a valid username, revision or exp")]
    Claims,
    #[error(
        "the token has expired by this member's clock; if it is new, synchronize the members' clocks"
    )]
    Expired,
    #[error("the token is not valid yet by this member's clock: synchronize the members' clocks")]
    NotYetValid,
}
