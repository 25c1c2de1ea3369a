//! TLS using rustls.

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncWrite};
pub(crate) use tokio_rustls::TlsStream;
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::client::{Resumption, WebPkiServerVerifier};
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::{CertificateDer, InvalidDnsNameError, ServerName, UnixTime};
use tokio_rustls::rustls::server::{
    NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier,
};
use tokio_rustls::rustls::{
    self, AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, InvalidMessage,
    RootCertStore, ServerConfig, SignatureScheme, SupportedCipherSuite,
};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::pem::{certificates, secret};
use super::{TlsConfig, TlsError, TlsFailure};
use crate::util::log::warn;

/// The cause and the remedy for a certificate that rustls cannot parse, though OTP can.
const OLD_VERSION: &str = "X.509 version 1 or 2, and Rust nodes need version 3; reissue it with an \
                           extension, such as a subject alternative name (openssl x509 -req \
                           -extfile FILE)";

/// A node's TLS client and server configuration.
pub(crate) struct Tls {
    connector: TlsConnector,
    acceptor: Option<TlsAcceptor>,
}

impl Tls {
    /// Reads the files.
    pub(crate) fn load(config: &TlsConfig) -> Result<Self, TlsError> {
        let mut provider = crypto_provider()?;
        provider
            .cipher_suites
            .sort_by_key(has_confidentiality_limit);
        let provider = Arc::new(provider);
        let roots = Arc::new(authorities(&config.ca)?);
        let authority = |reason: &dyn fmt::Display| TlsError::Authority {
            path: config.ca.clone(),
            reason: reason.to_string(),
        };
        let webpki =
            WebPkiServerVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider))
                .build()
                .map_err(|error| authority(&error))?;
        let verifier = Arc::new(PeerVerifier {
            webpki,
            host: config.verify_host,
        });
        let client = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(|error| authority(&error))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::clone(&verifier) as Arc<dyn ServerCertVerifier>);
        let (mut client, acceptor) = match &config.identity {
            None => (client.with_no_client_auth(), None),
            Some((certificate, key)) => {
                let unusable = |error: rustls::Error| TlsError::Identity {
                    certificate: certificate.clone(),
                    key: key.clone(),
                    reason: error.to_string(),
                };
                let chain = certificates(certificate)?;
                let secret = secret(key)?;
                if chain.first().is_some_and(is_old_version) {
                    return Err(TlsError::Certificate {
                        path: certificate.clone(),
                        reason: format!("it has {OLD_VERSION}"),
                    });
                }
                if let Some(reason) = own_fault(&verifier.webpki, &chain) {
                    let certificate = certificate.display();
                    warn!("peers will refuse this node's certificate in {certificate}: {reason}");
                }
                let server = ServerConfig::builder_with_provider(Arc::clone(&provider))
                    .with_safe_default_protocol_versions()
                    .map_err(unusable)?;
                let server = match config.require_client_certificate {
                    false => server.with_no_client_auth(),
                    true => server.with_client_cert_verifier(
                        WebPkiClientVerifier::builder_with_provider(roots, provider)
                            .build()
                            .map_err(|error| authority(&error))?,
                    ),
                };
                let mut server = server
                    .with_single_cert(chain.clone(), secret.clone_key())
                    .map_err(unusable)?;
                // TLS 1.2 clients prefer suites with a record limit. For TLS 1.3, OTP has the same
                // order as this node.
                server.ignore_client_order = true;
                server.session_storage = Arc::new(NoServerSessionStorage {});
                server.send_tls13_tickets = 0;
                let client = client
                    .with_client_auth_cert(chain, secret)
                    .map_err(unusable)?;
                (client, Some(TlsAcceptor::from(Arc::new(server))))
            }
        };
        // Connections last for days, so resumption would gain nothing, and would skip verification.
        client.resumption = Resumption::disabled();
        Ok(Self {
            connector: TlsConnector::from(Arc::new(client)),
            acceptor,
        })
    }

    /// Whether peers can dial this node.
    pub(crate) fn accepts(&self) -> bool {
        self.acceptor.is_some()
    }

    /// Performs the client handshake with a peer on `host`.
    pub(crate) async fn connect<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        host: &str,
        stream: S,
    ) -> Result<TlsStream<S>, io::Error> {
        let name = ServerName::try_from(host.to_owned())
            .map_err(|InvalidDnsNameError| TlsFailure::Host(host.to_owned()))?;
        let secured = self.connector.connect(name, stream).await;
        Ok(secured.map_err(map_closed)?.into())
    }

    /// Performs the server handshake.
    pub(crate) async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
    ) -> Result<TlsStream<S>, io::Error> {
        match &self.acceptor {
            Some(acceptor) => Ok(acceptor.accept(stream).await.map_err(map_closed)?.into()),
            None => Err(io::ErrorKind::ConnectionRefused.into()),
        }
    }
}

/// Returns the provider that the application has installed, or else ring. Never installs one: the
/// application may still want to, and only the first installation succeeds.
fn crypto_provider() -> Result<CryptoProvider, TlsError> {
    match CryptoProvider::get_default() {
        Some(installed) => Ok(CryptoProvider::clone(installed)),
        #[cfg(feature = "tls")]
        None => Ok(rustls::crypto::ring::default_provider()),
        #[cfg(not(feature = "tls"))]
        None => Err(TlsError::NoProvider),
    }
}

/// Converts errors that indicate a closed stream to [`TlsFailure::Closed`].
fn map_closed(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::UnexpectedEof
        | io::ErrorKind::ConnectionReset
        | io::ErrorKind::BrokenPipe => TlsFailure::Closed.into(),
        _ => error,
    }
}

/// Whether a suite has a confidentiality limit that a connection could reach. TLS 1.3 updates its
/// keys, but with TLS 1.2 rustls closes the connection at the limit: 2^24 records for AES, which a
/// busy node writes within hours.
fn has_confidentiality_limit(suite: &SupportedCipherSuite) -> bool {
    matches!(suite, SupportedCipherSuite::Tls12(suite) if suite.common.confidentiality_limit < u64::MAX)
}

fn authorities(path: &Path) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(path)? {
        roots
            .add(certificate)
            .map_err(|error| TlsError::Authority {
                path: path.to_owned(),
                reason: error.to_string(),
            })?;
    }
    Ok(roots)
}

/// Returns why peers would reject this node's certificate regardless of its issuer. This is not
/// fatal, because the certificate may be about to be replaced.
fn own_fault(webpki: &WebPkiServerVerifier, chain: &[CertificateDer<'_>]) -> Option<String> {
    let (own, intermediates) = chain.split_first()?;
    let host = ServerName::try_from("localhost").ok()?;
    let verified = webpki.verify_server_cert(own, intermediates, &host, &[], UnixTime::now());
    match verified {
        Err(rustls::Error::InvalidCertificate(error))
            if is_outdated(&error) || is_authority(&error) || is_version_error(&error) =>
        {
            Some(certificate_fault(&error))
        }
        _ => None,
    }
}

fn is_outdated(error: &CertificateError) -> bool {
    matches!(
        error,
        CertificateError::Expired
            | CertificateError::ExpiredContext { .. }
            | CertificateError::NotValidYet
            | CertificateError::NotValidYetContext { .. }
    )
}

/// Whether a CA certificate was used as an end entity. rustls has no variant for this verifier
/// error.
fn is_authority(error: &CertificateError) -> bool {
    matches!(error, CertificateError::Other(other) if other.to_string().contains("CaUsedAsEndEntity"))
}

/// Whether a certificate in the chain has a version before 3. Only a root may.
fn is_version_error(error: &CertificateError) -> bool {
    matches!(error, CertificateError::Other(other) if other.to_string().contains("UnsupportedCertVersion"))
}

fn is_old_version(certificate: &CertificateDer<'_>) -> bool {
    matches!(
        ParsedCertificate::try_from(certificate),
        Err(rustls::Error::InvalidCertificate(error)) if is_version_error(&error)
    )
}

/// Verifies the server's certificate chain, and optionally its host name.
#[derive(Debug)]
struct PeerVerifier {
    webpki: Arc<WebPkiServerVerifier>,
    host: bool,
}

impl ServerCertVerifier for PeerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let verified = self.webpki.verify_server_cert(
            end_entity,
            intermediates,
            server_name,
            ocsp_response,
            now,
        );
        match verified {
            // The name is checked last, so all other checks have passed.
            Err(rustls::Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) if !self.host => Ok(ServerCertVerified::assertion()),
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.webpki.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.webpki.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.webpki.supported_verify_schemes()
    }
}

impl Tls {
    /// Extracts the rustls error from an I/O error, if it wraps one.
    pub(super) fn failure(error: &io::Error) -> Option<TlsFailure> {
        Some(match error.get_ref()?.downcast_ref::<rustls::Error>()? {
            rustls::Error::InvalidCertificate(error) => {
                TlsFailure::Certificate(certificate_fault(error))
            }
            rustls::Error::NoCertificatesPresented => {
                TlsFailure::Certificate("none was presented, and this node requires one".to_owned())
            }
            rustls::Error::AlertReceived(alert) => TlsFailure::Alert(alert_meaning(*alert)),
            rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType) => TlsFailure::NotTls,
            error => TlsFailure::Protocol(error.to_string()),
        })
    }
}

fn certificate_fault(error: &CertificateError) -> String {
    match error {
        CertificateError::UnknownIssuer => {
            "unknown issuer; every node needs a certificate from a CA that the other nodes trust"
                .to_owned()
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            format!(
                "not valid for the host in the peer's node name ({error}); add a subject \
                 alternative name, or disable host verification"
            )
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            format!("it has expired ({error})")
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            format!("it is not valid yet, or a clock is wrong ({error})")
        }
        error if is_authority(error) => {
            "it is a CA certificate; use a node certificate signed by the CA".to_owned()
        }
        error if is_version_error(error) => {
            format!("it, or an intermediate certificate, has {OLD_VERSION}")
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "unsupported key or signature algorithm; use Ed25519, ECDSA P-256 or P-384, or RSA \
             with at least 2048 bits, and SHA-256 or stronger"
                .to_owned()
        }
        error => error.to_string(),
    }
}

fn alert_meaning(alert: AlertDescription) -> String {
    let explanation = match alert {
        AlertDescription::UnknownCA => "it does not trust the issuer of this node's certificate",
        AlertDescription::CertificateRequired => {
            "it requires a certificate, and this node has none"
        }
        AlertDescription::BadCertificate
        | AlertDescription::CertificateUnknown
        | AlertDescription::UnsupportedCertificate => "it rejected this node's certificate",
        AlertDescription::CertificateExpired => {
            "this node's certificate has expired, or is not valid yet"
        }
        AlertDescription::HandshakeFailure => {
            "it requires a certificate, rejected this node's certificate or host name, or has no \
             cipher suite in common with this node"
        }
        AlertDescription::ProtocolVersion => "it speaks neither TLS 1.2 nor TLS 1.3",
        _ => return format!("{alert:?}"),
    };
    format!("{alert:?}: {explanation}")
}
