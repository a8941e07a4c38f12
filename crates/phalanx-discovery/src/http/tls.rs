//! Builds a client's TLS configuration from PEM files. Certificate verification cannot be disabled.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::pki_types::pem::{Error as PemError, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};

use super::files::read_file;
use super::{HttpError, chain};
use crate::invalid_lines::{InvalidLine, InvalidLineLog};

/// The prefix of the first line of a PEM section.
const BEGIN: &[u8] = b"-----BEGIN ";

/// The PEM files that configure a TLS client.
#[derive(Debug, Clone, Default)]
pub(crate) struct TlsFiles {
    /// The CA certificates for verifying the server. Without them no server is trusted, so only plain HTTP
    /// works.
    pub(crate) ca: Option<Pem>,
    /// The client's certificate chain and private key, for servers that require them.
    pub(crate) identity: Option<(Pem, Pem)>,
    /// The invalid CA certificates that have already been logged.
    pub(crate) invalid: Arc<InvalidLineLog>,
}

/// A source of PEM data: a file that is read at each use, or data embedded in another file such as a
/// kubeconfig.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Pem {
    File(PathBuf),
    Embedded { file: PathBuf, pem: Vec<u8> },
}

impl Pem {
    pub(crate) fn path(&self) -> &Path {
        match self {
            Self::File(path) | Self::Embedded { file: path, .. } => path,
        }
    }

    fn read(&self) -> Result<Vec<u8>, HttpError> {
        match self {
            Self::File(path) => read_file(path),
            Self::Embedded { pem, .. } => Ok(pem.clone()),
        }
    }

    fn error(&self, reason: String) -> HttpError {
        HttpError::File { path: self.path().display().to_string(), reason }
    }
}

impl<T: Into<PathBuf>> From<T> for Pem {
    fn from(path: T) -> Self {
        Self::File(path.into())
    }
}

impl fmt::Debug for Pem {
    /// Prints only the path, because the data may be a private key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path().fmt(f)
    }
}

impl TlsFiles {
    /// Reads the PEM files and builds the rustls client configuration.
    pub(super) fn configuration(&self) -> Result<ClientConfig, HttpError> {
        let roots = match &self.ca {
            None => RootCertStore::empty(),
            Some(ca) => self.authorities(ca)?,
        };
        let client = |error: rustls::Error| HttpError::Client(chain(&error));
        let builder = ClientConfig::builder_with_provider(Arc::new(phalanx_base::crypto::provider()))
            .with_safe_default_protocol_versions()
            .map_err(client)?
            .with_root_certificates(roots);
        let mut configuration = match &self.identity {
            None => builder.with_no_client_auth(),
            Some((certificates, key)) => {
                let own = client_certificates(certificates)?;
                let der = PrivateKeyDer::from_pem_slice(&key.read()?)
                    .map_err(|_| key.error("no PEM private key found".to_owned()))?;
                builder.with_client_auth_cert(own, der).map_err(|error| key.error(chain(&error)))?
            }
        };
        configuration.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(configuration)
    }

    /// Loads the valid CA certificates. An invalid one is skipped and logged once.
    fn authorities(&self, ca: &Pem) -> Result<RootCertStore, HttpError> {
        let (mut roots, mut invalid) = (RootCertStore::empty(), Vec::new());
        for (number, section) in sections(&ca.read()?) {
            let added = match CertificateDer::from_pem_slice(section) {
                Ok(certificate) => roots.add(certificate).map_err(|error| chain(&error)),
                // Other PEM sections, such as a key or a revocation list, are harmless.
                Err(PemError::NoItemsFound) if !section.starts_with(b"-----BEGIN CERTIFICATE") => Ok(()),
                Err(PemError::MissingSectionEnd { .. } | PemError::NoItemsFound) => {
                    Err("the END line is missing".to_owned())
                }
                Err(error) => Err(chain(&error)),
            };
            if let Err(reason) = added {
                invalid.push(InvalidLine::new(number, b"a certificate", &reason));
            }
        }
        if roots.is_empty() {
            let why = invalid.first().map_or_else(String::new, |invalid| format!(": {invalid}"));
            return Err(ca.error(format!("no valid PEM certificate found{why}")));
        }
        self.invalid.report(ca.path(), invalid);
        Ok(roots)
    }
}

/// Splits `pem` at each `BEGIN` line, and returns the sections with their line numbers. Sections are parsed
/// separately, because a truncated one would otherwise swallow the next.
fn sections(pem: &[u8]) -> Vec<(usize, &[u8])> {
    let (mut sections, mut begun, mut at) = (Vec::new(), None, 0);
    for (number, line) in (1..).zip(pem.split_inclusive(|byte| *byte == b'\n')) {
        if line.starts_with(BEGIN)
            && let Some((number, start)) = begun.replace((number, at))
        {
            sections.push((number, &pem[start..at]));
        }
        at += line.len();
    }
    sections.extend(begun.map(|(number, start)| (number, &pem[start..])));
    sections
}

/// Loads the client's certificate chain. Any invalid certificate is an error, because skipping it would break
/// the chain.
fn client_certificates(certificates: &Pem) -> Result<Vec<CertificateDer<'static>>, HttpError> {
    let pem = certificates.read()?;
    let found: Vec<_> = CertificateDer::pem_slice_iter(&pem)
        .collect::<Result<_, _>>()
        .map_err(|error| certificates.error(chain(&error)))?;
    if found.is_empty() {
        return Err(certificates.error("no PEM certificate found".to_owned()));
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_ca_certificate_does_not_affect_others() {
        let good = || {
            let key = rcgen::KeyPair::generate().unwrap();
            rcgen::CertificateParams::new(vec!["a".to_owned()]).unwrap().self_signed(&key).unwrap().pem()
        };
        let damaged = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
        let (garbled, cut) = (damaged.replace("AAAA", "*"), &good()[..200]);
        let other = damaged.replace("CERTIFICATE", "X509 CRL");
        let text = ["# ours\r\n", damaged, &good(), cut, "\n", &good(), &garbled, &other, &good()].concat();
        let embedded = |text: &str| Pem::Embedded { file: "ca.pem".into(), pem: text.into() };
        let files = TlsFiles::default();
        assert_eq!(files.authorities(&embedded(&text)).unwrap().len(), 3);
        for none in ["", &other, &[damaged, cut, &garbled].concat()] {
            let error = files.authorities(&embedded(none)).unwrap_err().to_string();
            assert!(error.contains("ca.pem: no valid PEM certificate found"), "{error}");
        }
        let error = files.authorities(&embedded(&format!("\n{cut}"))).unwrap_err().to_string();
        assert!(error.ends_with("line 2, \"a certificate\": the END line is missing"), "{error}");
    }
}
