//! `Debug` for the messages that hold a password, a hash or a token. It leaves those fields out.

use std::fmt;

use crate::authpb::User;
use crate::etcdserverpb::{
    AuthUserAddRequest, AuthUserChangePasswordRequest, AuthenticateRequest, AuthenticateResponse,
};

/// Implements `Debug` with the listed fields only.
macro_rules! debug_only {
    ($message:ident: $($field:ident),+) => {
        impl fmt::Debug for $message {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.debug_struct(stringify!($message))
                    $(.field(stringify!($field), &self.$field))+
                    .finish_non_exhaustive()
            }
        }
    };
}

debug_only!(User: name, roles, options);
debug_only!(AuthenticateRequest: name);
debug_only!(AuthenticateResponse: header);
debug_only!(AuthUserAddRequest: name, options);
debug_only!(AuthUserChangePasswordRequest: name);

#[cfg(test)]
mod tests {
    use super::*;

    /// etcd's CVE-2021-28235: a password came out in debug output.
    #[test]
    fn debug_output_has_no_password_hash_or_token() {
        let (name, secret) = (|| "ada".to_owned(), || "sesame".to_owned());
        let messages: [&dyn fmt::Debug; 5] = [
            &User { name: name().into(), password: secret().into(), ..User::default() },
            &AuthenticateRequest { name: name(), password: secret() },
            &AuthenticateResponse { header: None, token: secret() },
            &AuthUserAddRequest {
                name: name(),
                password: secret(),
                options: None,
                hashed_password: secret(),
            },
            &AuthUserChangePasswordRequest {
                name: name(),
                password: secret(),
                hashed_password: secret(),
            },
        ];

        let shown = format!("{messages:?}");
        assert!(!shown.contains("sesame"), "{shown}");
        assert_eq!(shown.matches("ada").count(), 4, "{shown}");
    }
}
