//! Converts users and roles to and from rows of etcd's backend.
use std::sync::Arc;

use prost::Message;

use super::{Auth, ROOT, Role, User};
use crate::{
    image::{Image, ImageError, Reader, Writer, image_by},
    proto::authpb,
};

impl Auth {
    /// The value of the row `authEnabled`.
    pub fn enabled_row(&self) -> Option<[u8; 1]> {
        self.enabled.map(|enabled| [u8::from(enabled)])
    }

    /// The value of the row `authRevision`.
    pub fn revision_row(&self) -> Option<[u8; 8]> {
        self.revision.map(u64::to_be_bytes)
    }

    pub fn user_rows(&self) -> impl Iterator<Item = (&str, Vec<u8>)> {
        self.users.iter().map(|(name, user)| (&**name, user.row.encode_to_vec()))
    }

    pub fn role_rows(&self) -> impl Iterator<Item = (&str, Vec<u8>)> {
        self.roles.iter().map(|(name, role)| (&**name, role.row.encode_to_vec()))
    }

    /// Returns the encoded `[user row, role row]` for this name. A row is empty if there is no such user or role.
    pub fn rows_named(&self, name: &str) -> [Vec<u8>; 2] {
        let user = self.users.get(name).map(|user| user.row.encode_to_vec());
        let role = self.roles.get(name).map(|role| role.row.encode_to_vec());
        [user.unwrap_or_default(), role.unwrap_or_default()]
    }

    pub fn load_enabled(&mut self, value: &[u8]) -> Result<(), String> {
        let [enabled @ (0 | 1)] = value else { return Err("the value is neither 0 nor 1".into()) };
        self.enabled = Some(*enabled == 1);
        Ok(())
    }

    pub fn load_revision(&mut self, revision: u64) -> Result<(), String> {
        if i64::try_from(revision).is_err() {
            return Err("the revision is too large".into());
        }
        self.revision = Some(revision);
        self.logins_since = revision;
        Ok(())
    }

    pub fn load_user(&mut self, key: &[u8], value: &[u8]) -> Result<(), String> {
        let row = authpb::User::decode(value).map_err(|error| error.to_string())?;
        if !row.roles.is_sorted() {
            return Err("the roles are not sorted".into());
        }
        let name = name_of(key, &row.name)?;
        is_first(self.users.insert(name, Arc::new(User { row, password_since: 0 })))
    }

    pub fn load_role(&mut self, key: &[u8], value: &[u8]) -> Result<(), String> {
        let row = authpb::Role::decode(value).map_err(|error| error.to_string())?;
        let name = name_of(key, &row.name)?;
        is_first(self.roles.insert(name, Arc::new(Role::new(row))))
    }

    /// Checks that the loaded rows fit together.
    pub fn check_loaded(&self) -> Result<(), String> {
        let is_locked = self.is_enabled() && !self.users.get(ROOT).is_some_and(|root| root.has_role(ROOT));
        if is_locked { Err("authentication is enabled, but no user root has the role root".into()) } else { Ok(()) }
    }
}

impl Image for authpb::User {
    fn save(&self, out: &mut Writer<'_>) {
        let password = if out.mask().is_some() { vec![0; self.password.len()].into() } else { self.password.clone() };
        out.bytes(&authpb::User { password, ..self.clone() }.encode_to_vec());
    }

    fn load(bytes: &mut Reader<'_>) -> Result<authpb::User, ImageError> {
        load_row(bytes)
    }
}

image_by!(for Role, |role, out| out.bytes(&role.row.encode_to_vec()), |bytes| load_row(bytes).map(Role::new));

fn load_row<M: Message + Default>(bytes: &mut Reader<'_>) -> Result<M, ImageError> {
    M::decode(bytes.bytes()?).map_err(|_| ImageError("a user or a role is not valid"))
}

fn name_of(key: &[u8], in_value: &[u8]) -> Result<Arc<str>, String> {
    if key != in_value {
        return Err(format!("the value is about {:?}", String::from_utf8_lossy(in_value)));
    }
    str::from_utf8(key).map(Arc::from).map_err(|_| "the name is not UTF-8; delete it with etcd first".into())
}

fn is_first<T>(earlier: Option<T>) -> Result<(), String> {
    earlier.map_or(Ok(()), |_| Err("the row is duplicate".into()))
}
