//! The flags for TLS, for clients' and members' connections.

use clap::{ArgAction::Set, Args};

use super::{SECURITY, UNSAFE, go};

/// The flags for TLS. [`Config::new`](crate::Config::new) checks their combinations.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = SECURITY)]
pub(crate) struct TlsFlags {
    /// The certificate for https URLs of clients, followed by intermediate ones if there are any.
    #[arg(long, value_name = "FILE")]
    pub(crate) cert_file: Option<String>,
    /// The key of --cert-file.
    #[arg(long, value_name = "FILE")]
    pub(crate) key_file: Option<String>,
    /// Has no effect: etcd uses it where it connects to itself.
    #[arg(long, value_name = "FILE")]
    pub(crate) client_cert_file: Option<String>,
    /// The key of --client-cert-file.
    #[arg(long, value_name = "FILE")]
    pub(crate) client_key_file: Option<String>,
    /// Accept only clients with a certificate from --trusted-ca-file.
    #[arg(long, num_args = 0..=1, require_equals = true, value_parser = go::boolean, action = Set)]
    #[arg(value_name = "BOOL", default_missing_value = "true", default_value = "false")]
    pub(crate) client_cert_auth: bool,
    /// The CAs of clients' certificates. Every client needs one then, also without --client-cert-auth.
    #[arg(long, value_name = "FILE")]
    pub(crate) trusted_ca_file: Option<String>,
    /// The list of revoked certificates of clients.
    #[arg(long, value_name = "FILE")]
    pub(crate) client_crl_file: Option<String>,
    /// Accept only clients whose certificate is valid for one of these hosts, separated by commas.
    #[arg(long, value_name = "HOSTS")]
    pub(crate) client_cert_allowed_hostname: Option<String>,
    /// Accept only clients whose certificate has one of these common names, separated by commas.
    #[arg(long, value_name = "NAMES")]
    pub(crate) client_cert_allowed_cn: Option<String>,
    /// Serve clients with a certificate that this member makes for itself, if there is no --cert-file.
    #[arg(long, num_args = 0..=1, require_equals = true, value_parser = go::boolean, action = Set)]
    #[arg(value_name = "BOOL", default_missing_value = "true", default_value = "false")]
    pub(crate) auto_tls: bool,

    /// The certificate for https URLs of members, followed by intermediate ones if there are any.
    #[arg(long, value_name = "FILE")]
    pub(crate) peer_cert_file: Option<String>,
    /// The key of --peer-cert-file.
    #[arg(long, value_name = "FILE")]
    pub(crate) peer_key_file: Option<String>,
    /// Another certificate for the connections that this member dials [default: that of --peer-cert-file].
    #[arg(long, value_name = "FILE")]
    pub(crate) peer_client_cert_file: Option<String>,
    /// The key of --peer-client-cert-file.
    #[arg(long, value_name = "FILE")]
    pub(crate) peer_client_key_file: Option<String>,
    /// Members always check one another's certificates; this only demands --peer-trusted-ca-file.
    #[arg(long, num_args = 0..=1, require_equals = true, value_parser = go::boolean, action = Set)]
    #[arg(value_name = "BOOL", default_missing_value = "true", default_value = "false")]
    pub(crate) peer_client_cert_auth: bool,
    /// The CAs of members' certificates.
    #[arg(long, value_name = "FILE")]
    pub(crate) peer_trusted_ca_file: Option<String>,
    /// The list of revoked certificates of members.
    #[arg(long, value_name = "FILE")]
    pub(crate) peer_crl_file: Option<String>,
    /// Accept only members whose certificate has one of these common names, separated by commas.
    #[arg(long, value_name = "NAMES")]
    pub(crate) peer_cert_allowed_cn: Option<String>,
    /// Accept only members whose certificate is valid for one of these hosts, separated by commas.
    #[arg(long, value_name = "HOSTS")]
    pub(crate) peer_cert_allowed_hostname: Option<String>,
    /// Encrypt connections between members with certificates that they make for themselves and do not check.
    #[arg(long, num_args = 0..=1, require_equals = true, value_parser = go::boolean, action = Set)]
    #[arg(value_name = "BOOL", default_missing_value = "true", default_value = "false")]
    pub(crate) peer_auto_tls: bool,

    /// Let trusted certificates issue others although they have expired, are not CAs, or have other limits. For both
    /// ports, while such a CA is replaced.
    #[arg(long, num_args = 0..=1, require_equals = true, value_parser = go::boolean, action = Set)]
    #[arg(value_name = "BOOL", default_missing_value = "true", default_value = "false")]
    #[arg(help_heading = UNSAFE)]
    pub(crate) ignore_ca_limits: bool,
    /// For how many years a certificate of --auto-tls or --peer-auto-tls is valid. Nothing renews it.
    #[arg(long, value_parser = go::number::<u32>, value_name = "YEARS", default_value_t = 1)]
    pub(crate) self_signed_cert_validity: u32,
    /// The oldest version to speak: TLS1.2 or TLS1.3 [default: TLS1.2].
    #[arg(long, value_name = "VERSION")]
    pub(crate) tls_min_version: Option<String>,
    /// The newest version to speak [default: TLS1.3].
    #[arg(long, value_name = "VERSION")]
    pub(crate) tls_max_version: Option<String>,
    /// The cipher suites for TLS 1.2, by IANA's names and separated by commas [default: all that are supported].
    #[arg(long, value_name = "SUITES")]
    pub(crate) cipher_suites: Option<String>,
}
