//! The user and the groups of a process. See `credentials(7)`, which lists the page of each of these calls, and
//! `capget(2)`. Root has all capabilities, and other users have none.
use crate::linux::{
    abi::{Address, Answer, Refused, bits_if, ensure},
    fs::Ids,
    kernel::Kernel,
};

/// The id -1, which leaves an id as it is.
const KEEP: u32 = u32::MAX;
const GROUPS_MAX: u32 = 65_536;

#[derive(Clone, Copy)]
enum Of {
    User,
    Group,
}

pub fn getuid(kernel: &mut Kernel) -> Answer {
    Ok(kernel.user().uid.real.into())
}

pub fn geteuid(kernel: &mut Kernel) -> Answer {
    Ok(kernel.user().uid.effective.into())
}

pub fn getresuid(kernel: &mut Kernel, real: Address, effective: Address, saved: Address) -> Answer<()> {
    Of::User.put(kernel, [real, effective, saved])
}

pub fn setuid(kernel: &mut Kernel, id: u32) -> Answer<()> {
    Of::User.set_one(kernel, id)
}

pub fn setreuid(kernel: &mut Kernel, real: u32, effective: u32) -> Answer<()> {
    Of::User.set_two(kernel, real, effective)
}

pub fn setresuid(kernel: &mut Kernel, real: u32, effective: u32, saved: u32) -> Answer<()> {
    Of::User.set_all(kernel, [real, effective, saved])
}

pub fn getgid(kernel: &mut Kernel) -> Answer {
    Ok(kernel.user().gid.real.into())
}

pub fn getegid(kernel: &mut Kernel) -> Answer {
    Ok(kernel.user().gid.effective.into())
}

pub fn getresgid(kernel: &mut Kernel, real: Address, effective: Address, saved: Address) -> Answer<()> {
    Of::Group.put(kernel, [real, effective, saved])
}

pub fn setgid(kernel: &mut Kernel, id: u32) -> Answer<()> {
    Of::Group.set_one(kernel, id)
}

pub fn setregid(kernel: &mut Kernel, real: u32, effective: u32) -> Answer<()> {
    Of::Group.set_two(kernel, real, effective)
}

pub fn setresgid(kernel: &mut Kernel, real: u32, effective: u32, saved: u32) -> Answer<()> {
    Of::Group.set_all(kernel, [real, effective, saved])
}

pub fn getgroups(kernel: &mut Kernel, room: i32, list: Address) -> Answer<usize> {
    let groups = kernel.user().groups.clone();
    if room != 0 {
        ensure(groups.len() as i32 <= room, libc::EINVAL)?;
        kernel.put_bytes(list, bytemuck::cast_slice(&groups))?;
    }
    Ok(groups.len())
}

pub fn setgroups(kernel: &mut Kernel, count: u32, list: Address) -> Answer<()> {
    ensure(kernel.user().is_root(), libc::EPERM).and(ensure(count <= GROUPS_MAX, libc::EINVAL))?;
    kernel.process_mut().settings.user.groups = kernel.get_all(list, count as usize)?;
    Ok(())
}

pub fn capget(kernel: &mut Kernel, header: Address, sets: Address) -> Answer<()> {
    const VERSION_1: u32 = 0x1998_0330;
    const VERSION_3: u32 = 0x2008_0522;
    // Each row is `[effective, permitted, inheritable]`. The first covers capabilities 0 to 31, and the second the
    // rest.
    let halves = bits_if(kernel.user().is_root(), [[u32::MAX, u32::MAX, 0], [0x1ff, 0x1ff, 0]]);
    match kernel.get(header)? {
        VERSION_1 => kernel.put_optional(sets, halves[0]),
        VERSION_3 => kernel.put_optional(sets, halves),
        _ => kernel.put(header, VERSION_3).and(ensure(sets.is_null(), libc::EINVAL)),
    }
}

/// Root can give up all its capabilities, but not only some of them.
pub fn capset(kernel: &mut Kernel, _header: Address, sets: Address) -> Answer<()> {
    let [effective, permitted, inheritable]: [u32; 3] = kernel.get(sets)?;
    match kernel.user().is_root() {
        true if effective & permitted == u32::MAX => Ok(()),
        true if effective | permitted == 0 => {
            kernel.process_mut().settings.user.has_dropped_capabilities = true;
            Ok(())
        }
        true => Err(Refused(libc::EPERM)),
        false => ensure(effective | permitted | inheritable == 0, libc::EPERM),
    }
}

impl Of {
    fn ids(self, kernel: &mut Kernel) -> &mut Ids {
        let user = &mut kernel.process_mut().settings.user;
        match self {
            Of::User => &mut user.uid,
            Of::Group => &mut user.gid,
        }
    }

    fn get(self, kernel: &mut Kernel) -> [u32; 3] {
        let Ids { real, effective, saved } = *self.ids(kernel);
        [real, effective, saved]
    }

    fn put(self, kernel: &mut Kernel, addresses: [Address; 3]) -> Answer<()> {
        addresses.into_iter().zip(self.get(kernel)).try_for_each(|(address, id)| kernel.put(address, id))
    }

    fn set_one(self, kernel: &mut Kernel, id: u32) -> Answer<()> {
        ensure(id != KEEP, libc::EINVAL)?;
        self.set_all(kernel, if kernel.user().is_root() { [id; 3] } else { [KEEP, id, KEEP] })
    }

    fn set_two(self, kernel: &mut Kernel, real: u32, effective: u32) -> Answer<()> {
        let before = *self.ids(kernel);
        let saves = real != KEEP || (effective != KEEP && effective != before.real);
        let effective = if effective == KEEP { before.effective } else { effective };
        self.set_all(kernel, [real, effective, if saves { effective } else { KEEP }])
    }

    /// Sets the real, effective and saved ids. Unless the process is root, each new id must be one of its current
    /// three.
    fn set_all(self, kernel: &mut Kernel, new: [u32; 3]) -> Answer<()> {
        let before = self.get(kernel);
        ensure(kernel.user().is_root() || new.iter().all(|id| *id == KEEP || before.contains(id)), libc::EPERM)?;
        let [real, effective, saved] = std::array::from_fn(|at| if new[at] == KEEP { before[at] } else { new[at] });
        *self.ids(kernel) = Ids { real, effective, saved };
        Ok(())
    }
}
