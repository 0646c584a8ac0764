//! Generates random requests about users and roles. Grants are more frequent than revocations, and access control is
//! enabled most of the time.
use detcd_history::{Auth, Keys, Permission, ROOT};
use detcd_oracle::model::concurrency;

use super::Drawing;
use crate::workload::accounts::{PASSWORDS, near_miss, role, user};

/// Names of roles that are almost that of root, and must have none of its rights. There are only a few, so that a role
/// that was added is also granted.
const ALMOST_ROOT: [&str; 4] = ["roo", "root1", "Root", "r1root"];

impl Drawing<'_> {
    pub(super) fn auth(&mut self) -> Auth {
        if !self.known.accounts.is_set_up {
            return Auth::Status;
        }
        if self.draw.chance(15) {
            return self.almost_right();
        }
        let [user_number, role_number] = [(); 2].map(|()| self.draw.between(1, self.options.users));
        let (user, own_role) = (user(user_number), role(role_number));
        let any_role = if self.draw.chance(15) { ROOT.into() } else { own_role.clone() };
        let password = self.draw.one_of(&PASSWORDS).into();
        let granted = &self.known.accounts.granted;
        match self.draw.below(100) {
            0..14 if !granted.is_empty() => {
                let (role, keys) = self.draw.one_of(granted);
                Auth::RevokePermission(role, keys)
            }
            0..32 => {
                let (reads, writes) = self.draw.one_of(&[(true, true), (true, true), (true, false), (false, true)]);
                Auth::GrantPermission(own_role, Permission { keys: self.permitted_keys(), reads, writes })
            }
            32..44 => Auth::GrantRole(user, any_role),
            44..48 => Auth::RevokeRole(user, own_role),
            48..52 => Auth::RevokeRole(user, ROOT.into()),
            52..58 => Auth::AddUser(user, password),
            58 => Auth::DeleteUser(user),
            59..63 => Auth::AddRole(own_role),
            63 => Auth::DeleteRole(own_role),
            64..70 => Auth::ChangePassword(user, password),
            70 => Auth::ChangePassword(ROOT.into(), PASSWORDS[0].into()),
            71..81 => Auth::Enable,
            81 => Auth::Disable,
            82..87 => Auth::LogIn(user, password),
            87..90 => Auth::Status,
            90..93 => Auth::GetUser(user),
            93..98 => Auth::GetRole(any_role),
            98 => Auth::Users,
            _ => Auth::Roles,
        }
    }

    /// A request with a name or a password that is a near miss of a right one.
    fn almost_right(&mut self) -> Auth {
        let user = user(self.draw.between(0, self.options.users));
        let password = self.known.accounts.password(&user);
        let role = self.draw.one_of(&ALMOST_ROOT).into();
        match self.draw.below(6) {
            0 => Auth::LogIn(near_miss(&mut self.draw, &user, ROOT).into(), password),
            1 => Auth::AddRole(role),
            2 => Auth::GrantRole(user, role),
            _ => Auth::LogIn(user, near_miss(&mut self.draw, &password, PASSWORDS[1]).into()),
        }
    }

    fn permitted_keys(&mut self) -> Keys {
        match self.draw.below(10) {
            0..3 => Keys::one(self.draw_key()),
            3 => concurrency::keys(super::concurrency::LOCK),
            4 => concurrency::keys(super::concurrency::ELECTION),
            5 if self.draw.chance(30) => Keys::all(),
            _ => self.span(),
        }
    }
}
