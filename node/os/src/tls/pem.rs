//! Reads certificates and keys from PEM files. Each error is one line with the flag, the file, the problem and the
//! remedy.
use std::{fmt::Display, fs};

use rustls::pki_types::{
    CertificateDer, PrivateKeyDer,
    pem::{self, PemObject},
};

use super::{NamedFile, Result};

/// Reads all certificates in a file. Fails if there is none.
pub fn certificates(file: &NamedFile) -> Result<Vec<CertificateDer<'static>>> {
    let bytes = read(file)?;
    let certificates: std::result::Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&bytes).collect();
    match certificates {
        Ok(certificates) if certificates.is_empty() => Err(missing_section(file, "certificate", "BEGIN CERTIFICATE")),
        Ok(certificates) => Ok(certificates),
        Err(error) => Err(unusable(file, &error)),
    }
}

/// Reads the first private key in a file.
pub fn private_key(file: &NamedFile) -> Result<PrivateKeyDer<'static>> {
    PrivateKeyDer::from_pem_slice(&read(file)?).map_err(|error| match error {
        pem::Error::NoItemsFound => missing_section(file, "unencrypted private key", "BEGIN PRIVATE KEY"),
        error => unusable(file, &error),
    })
}

/// Reads a file, without the byte order mark that some editors write.
pub fn read(file: &NamedFile) -> Result<Vec<u8>> {
    let NamedFile { flag, path } = file;
    let failed = |error| format!("{flag}: cannot read {}: {error}; check the path and the permissions", path.display());
    let bytes = fs::read(path).map_err(failed)?;
    Ok(bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes).to_vec())
}

fn missing_section(file: &NamedFile, what: &str, section: &str) -> String {
    let NamedFile { flag, path } = file;
    format!("{flag}: {} has no {what} in PEM format; it must have a section {section}", path.display())
}

pub fn unusable(file: &NamedFile, error: &dyn Display) -> String {
    format!("{}: {} cannot be used: {error}; replace the file", file.flag, file.path.display())
}
