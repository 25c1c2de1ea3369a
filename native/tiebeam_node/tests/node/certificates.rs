//! Test certificates, generated on each run in temporary files.

use std::fs;
use std::sync::atomic::{AtomicU32, Ordering};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, date_time_ymd,
};
use tiebeam_node::TlsConfig;

/// A CA and the certificates that it has issued.
pub(crate) struct Authority {
    issuer: Issuer<'static, KeyPair>,
    dir: tempfile::TempDir,
}

impl Authority {
    pub(crate) fn new() -> Self {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let dir = tempfile::tempdir().unwrap();
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let name = format!("authority {number}");
        params.distinguished_name.push(DnType::CommonName, name);
        let certificate = params.self_signed(&key).unwrap();
        fs::write(dir.path().join("ca.pem"), certificate.pem()).unwrap();
        fs::write(dir.path().join("ca.key"), key.serialize_pem()).unwrap();
        Self {
            issuer: Issuer::new(params, key),
            dir,
        }
    }

    /// Returns a config that presents the CA certificate as the node's own.
    #[allow(dead_code, reason = "not all tests that share this file need it")]
    pub(crate) fn self_signed(&self) -> TlsConfig {
        let file = |name| self.dir.path().join(name);
        self.trust().identity(file("ca.pem"), file("ca.key"))
    }

    /// Returns a config that trusts this CA and has no certificate.
    pub(crate) fn trust(&self) -> TlsConfig {
        TlsConfig::new(self.dir.path().join("ca.pem"))
    }

    /// Returns a config that trusts this CA and has a certificate for `hosts`.
    pub(crate) fn member(&self, hosts: &[&str]) -> TlsConfig {
        self.certify(self.trust(), hosts, 4000)
    }

    /// Adds a certificate from this CA for `hosts`, valid until the year `expires`.
    pub(crate) fn certify(&self, config: TlsConfig, hosts: &[&str], expires: i32) -> TlsConfig {
        self.certify_within(config, hosts, 1975..expires)
    }

    /// Like `certify`, with a validity range in years.
    pub(crate) fn certify_within(
        &self,
        config: TlsConfig,
        hosts: &[&str],
        years: std::ops::Range<i32>,
    ) -> TlsConfig {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let key = KeyPair::generate().unwrap();
        let hosts: Vec<_> = hosts.iter().map(|&host| host.to_owned()).collect();
        let mut params = CertificateParams::new(hosts).unwrap();
        params.not_before = date_time_ymd(years.start, 1, 1);
        params.not_after = date_time_ymd(years.end, 1, 1);
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        let file = |kind| self.dir.path().join(format!("{number}.{kind}"));
        fs::write(file("pem"), certificate.pem()).unwrap();
        fs::write(file("key"), key.serialize_pem()).unwrap();
        config.identity(file("pem"), file("key"))
    }
}
