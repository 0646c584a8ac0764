//! Hashes and checks passwords with bcrypt, as etcd does.
//!
//! bcrypt is slow on purpose. So it runs on low-priority threads, and no single connection can fill their queue.
use bcrypt::Version;
use bytes::Bytes;
use detcd_core::{error::RequestError, state_machine::command::AuthChange};
use tonic::Status;

use crate::api::{Api, Budget, grpc::status::status};

/// bcrypt ignores the bytes of a password beyond this length.
const PASSWORD_BYTES_MAX: usize = 72;

/// A password from a log-in, truncated to the bytes that bcrypt uses. Truncating saves memory: any client can send long
/// passwords, and they may wait in the queue for a long time.
#[derive(Clone)]
pub struct Password(Vec<u8>);

impl Password {
    pub fn new(text: String) -> Password {
        Password(text.bytes().take(PASSWORD_BYTES_MAX).collect())
    }
}

#[derive(Clone)]
pub struct Passwords {
    threads: Budget,
    /// Lets each connection queue only one password at a time for the bcrypt threads.
    connection: Budget,
}

impl Passwords {
    pub fn new(at_once: usize) -> Passwords {
        Passwords { threads: Budget::new(at_once), connection: Budget::new(1) }
    }

    pub fn for_connection(&self) -> Passwords {
        Passwords { connection: Budget::new(1), ..self.clone() }
    }
}

impl Api {
    /// Hashes a password, and returns the hash in the form that the log stores.
    pub async fn hash_password(&self, password: String) -> Result<String, Status> {
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(Status::unknown("bcrypt: password length exceeds 72 bytes"));
        }
        let cost = self.overview.issuer.config.bcrypt_cost;
        let salt = *self.overview.issuer.random().first_chunk().expect("a salt is shorter");
        let hash = self.compute_slowly(move || bcrypt::hash_with_salt(password, cost, salt)).await.map_err(status)?;
        let hash = hash.map_err(|error| Status::internal(format!("bcrypt: {error}")))?;
        Ok(AuthChange::encode_hash(hash.format_for_version(Version::TwoA).as_bytes()))
    }

    pub async fn check_password(&self, Password(password): Password, hash: Bytes) -> Result<(), RequestError> {
        let verify = move || str::from_utf8(&hash).is_ok_and(|hash| bcrypt::verify(password, hash).unwrap_or(false));
        if self.compute_slowly(verify).await? { Ok(()) } else { Err(RequestError::AuthFailed) }
    }

    pub async fn compute_slowly<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, RequestError> {
        let _permit = self.passwords.connection.acquire(1).await;
        self.passwords.threads.acquire(1).await.run(&*self.host.threads, work).await.ok_or(RequestError::Stopped)
    }
}
