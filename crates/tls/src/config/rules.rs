//! What is demanded of the other side's certificate, in the form that rustls calls.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use super::algorithms::KEYS;
use super::constraints::Purpose;
use super::trust::TrustStore;
use super::{Certificate, HandshakeFault};

/// The hosts and common names of which a valid certificate must have one. Empty lists allow all.
#[derive(Debug, Default)]
pub(super) struct AllowList {
    pub(super) hosts: Vec<String>,
    pub(super) names: Vec<String>,
}

impl AllowList {
    fn allows(&self, certificate: &Certificate) -> bool {
        if self.hosts.is_empty() && self.names.is_empty() {
            return true;
        }
        self.hosts.iter().any(|host| certificate.is_for_host(host))
            || certificate.common_name().is_some_and(|name| self.names.contains(&name))
    }
}

/// Checks the certificates on accepted and on dialled connections.
#[derive(Debug)]
pub(super) struct Verifier {
    trusted: TrustStore,
    hints: Vec<DistinguishedName>,
    allowed: AllowList,
    /// For the signature of the handshake.
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    pub(super) fn new(
        trusted: TrustStore,
        allowed: AllowList,
        algorithms: WebPkiSupportedAlgorithms,
    ) -> Self {
        Self { hints: trusted.issuer_hints(), trusted, allowed, algorithms }
    }

    pub(super) const fn trusted(&self) -> &TrustStore {
        &self.trusted
    }

    /// See [`TrustStore::revokes`].
    pub(super) fn revokes(&self, chain: &[CertificateDer<'_>], at: UnixTime) -> bool {
        chain.split_first().is_some_and(|(leaf, above)| self.trusted.revokes(leaf, above, at))
    }

    /// Checks all but the host that was dialled.
    pub(super) fn verify(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), Error> {
        self.trusted.verify(der, intermediates, purpose, now)?;

        let certificate = Certificate::new(der);
        if !certificate.has_supported_key() {
            let reason = format!("has a key of another kind: issue one with {KEYS}");
            return Err(HandshakeFault::Unsupported { reason }.into_error());
        }
        if !self.allowed.allows(&certificate) {
            let certificate = certificate.to_string();
            return Err(HandshakeFault::NotAllowed { certificate }.into_error());
        }
        Ok(())
    }
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(end_entity, intermediates, Purpose::Client, now)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, cert, dss, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify(end_entity, intermediates, Purpose::Server, now)?;

        let certificate = Certificate::new(end_entity);
        let host = server_name.to_str();
        if !certificate.is_for_host(&host) {
            let hosts = certificate.hosts_in_words();
            return Err(HandshakeFault::WrongHost { expected: host.into(), hosts }.into_error());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, cert, dss, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Accepts every certificate, and still checks that the other side has its key.
#[derive(Debug)]
pub(super) struct AcceptAnyServer(pub(super) WebPkiSupportedAlgorithms);

impl ServerCertVerifier for AcceptAnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, cert, dss, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
